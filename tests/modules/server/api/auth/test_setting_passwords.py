"""Which password logs in after a request that has a password, a hash, both or neither."""

from base64 import b64encode, encodebytes
from itertools import count

import grpc
import pytest
from bcrypt import gensalt, hashpw

from tests.modules.server.api.auth.members import change_users, members_with_users, set_password, token_of
from tests.support.etcd_calls import Calls
from tests.support.long_tests import slow_test

HASH = hashpw(b"hashed", gensalt(4, b"2a"))
NAMES = (f"user-{number}" for number in count())


def encoded(hashed):
    return b64encode(hashed).decode()


@pytest.fixture(scope="module")
def members():
    with members_with_users() as members:
        yield members


@pytest.fixture(scope="module")
def auth(members):
    with Calls(members.addresses[1], ("token", token_of(members, "root"))) as calls:
        yield calls.Auth


@pytest.fixture
def name(auth):
    """A user with the password "old"."""
    name = next(NAMES)
    auth.UserAdd(name=name, hashedPassword=encoded(hashpw(b"old", gensalt(4))))
    return name


def accepted(auth, name):
    found = []
    for password in ("", "\0", "old", "plain", "hashed"):
        try:
            auth.Authenticate(name=name, password=password)
            found.append(password)
        except grpc.RpcError as error:
            if "invalid user ID or password" not in error.details():
                raise
    return found


@pytest.mark.parametrize(
    ("fields", "after_adding", "after_changing"),
    [
        ({"hashedPassword": encoded(HASH)}, "hashed", "hashed"),
        ({"hashedPassword": encodebytes(HASH).decode()}, "hashed", "hashed"),
        ({"hashedPassword": encoded(HASH.replace(b"$2a$", b"$2y$"))}, "hashed", "hashed"),
        ({"password": "plain", "hashedPassword": encoded(HASH)}, "plain", "hashed"),
    ],
)
def test_hash_is_taken_as_the_password(auth, name, fields, after_adding, after_changing):
    auth.UserAdd(name=f"new-{name}", **fields)
    auth.UserChangePassword(name=name, **fields)
    assert (accepted(auth, f"new-{name}"), accepted(auth, name)) == ([after_adding], [after_changing])


@slow_test
def test_user_that_is_added_without_a_password_cannot_log_in_until_it_gets_one(members, auth):
    auth.UserAdd(name="waiting")
    assert accepted(auth, "waiting") == []
    stored = members.leader().state.auth.users["waiting"].password
    assert hashpw(b"", stored) != stored, "members of an earlier version would accept the empty password"
    auth.UserChangePassword(name="waiting", password="plain")
    assert accepted(auth, "waiting") == ["plain"]


@pytest.mark.parametrize(
    "hashed",
    [
        "",
        HASH.decode(),
        "ä",
        *map(encoded, [b"hashed", HASH[:-1], HASH.replace(b"$04$", b"$31$"), HASH[:28] + b"z" + HASH[29:]]),
    ],
    ids=["none", "no base64", "no ASCII", "no hash", "short", "cost", "salt"],
)
def test_change_without_a_valid_password_is_refused(auth, name, hashed):
    with pytest.raises(grpc.RpcError) as caught:
        auth.UserChangePassword(name=name, hashedPassword=hashed)
    assert caught.value.code() is grpc.StatusCode.INVALID_ARGUMENT
    assert "hashedPassword" in caught.value.details()
    assert accepted(auth, name) == ["old"]


def test_empty_password_that_an_earlier_version_has_stored_does_not_log_in(members, auth, name):
    change_users(members.leader(), set_password(name, hashpw(b"", gensalt(4))))
    assert accepted(auth, name) == []
