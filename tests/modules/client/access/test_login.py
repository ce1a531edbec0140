"""A client with a user gets tokens by itself, and fails at once if its password is wrong."""

import asyncio
import logging
import os
import pickle
import threading
from itertools import count
from pathlib import Path
from types import SimpleNamespace

import pytest

from raftkv import AsyncClient, Client, NotApplied
from raftkv.client.access import login
from raftkv.client.access.access import make_access
from raftkv.client.discovery import search
from raftkv.client.failures import is_token_refused
from raftkv.common.protocol.member_call import MemberCall
from raftkv.common.rpc import StatusCode
from raftkv.common.rpc.errors import RpcError
from raftkv.common.system.unpatched_clock import monotonic
from tests.modules.client.timeouts import timeout_of
from tests.support.fake_cluster import FakeCluster
from tests.support.fake_users import FakeUsers
from tests.support.platforms import needs_posix
from tests.support.processes import wait_until

SECRET = "s3cret-word"


@pytest.fixture
def users():
    return FakeUsers(alice=SECRET)


@pytest.fixture
def cluster(users):
    with FakeCluster(users=users) as cluster:
        yield cluster


def test_one_login_serves_all_calls(cluster, users, monkeypatch):
    monkeypatch.setattr(login, "_TOKEN_WAIT_S", 60.0)
    monkeypatch.setattr(login, "_LOGIN_WAIT_S", 60.0)
    with Client(cluster.addresses, user="alice", password=SECRET) as client:
        client.set("key", "value")
        assert client.get("key") == b"value"
        assert [member.id for member in client.members()] == [1, 2, 3]
        assert {row.role for row in client.status()} == {"leader", "follower"}
    assert users.logins == ["alice"]


def test_one_member_is_asked_each_time_the_token_expires(cluster, users, monkeypatch):
    monkeypatch.setattr(login, "_TOKEN_WAIT_S", 60.0)
    monkeypatch.setattr(login, "_LOGIN_WAIT_S", 60.0)
    with Client(cluster.addresses, user="alice", password=SECRET) as client:
        for _ in range(4):
            wait_until(lambda: not any(row.error for row in client.status()), "all members accept the token")
            users.end_tokens()
    assert users.logins == ["alice"] * 4


def test_another_member_is_asked_if_the_first_hangs(cluster, users, monkeypatch):
    monkeypatch.setattr(login, "_LOGIN_WAIT_S", 0.1)
    attempts = count()
    users.before_login = lambda: next(attempts) or cluster.released.wait()
    followers = [address for address in cluster.addresses if address != cluster.leader.address]
    with Client(followers, 30, user="alice", password=SECRET) as client:
        assert client.get("key") is None


def test_asyncio_client_logs_in(cluster, users):
    async def run():
        async with AsyncClient(cluster.addresses, user="alice", password=SECRET) as client:
            await client.set("key", "value")
            return await client.get("key")

    assert asyncio.run(run()) == b"value"


def test_no_call_is_lost_when_the_token_expires(cluster, users):
    with Client(cluster.addresses, user="alice", password=SECRET) as client:
        client.set("key", "0")
        for number in range(1, 4):
            users.end_tokens()
            cluster.elect(number % 3 + 1)
            client.set("key", str(number))
            assert client.get("key") == b"%d" % number
    assert len(users.logins) <= 2 * 4


def test_authentication_may_be_enabled_later(cluster, users):
    users.is_enabled = False
    with Client(cluster.addresses, user="alice", password=SECRET) as client:
        client.set("key", "1")
        users.is_enabled = True
        cluster.elect(2)
        client.set("key", "2")
        assert client.get("key") == b"2"


@pytest.mark.parametrize("kind", [Client.members, lambda client: client.set("key", "value")])
def test_wrong_password_is_an_error_at_once(cluster, users, kind, caplog):
    caplog.set_level(logging.DEBUG)
    with Client(cluster.addresses, timeout=30, user="alice", password=f"{SECRET}?") as client:
        with (
            timeout_of(client, 3600),
            pytest.raises(NotApplied, match="wrong name or password of user 'alice'") as caught,
        ):
            kind(client)
        assert caught.value.code == "UNAUTHENTICATED"
        users.passwords["alice"] += "?"
        kind(client)  # the next call tries again
    assert SECRET not in str(caught.value) + caplog.text + repr(vars(client))


def test_status_says_that_members_have_not_checked_the_password(cluster, users):
    """As in a cluster without a leader."""
    has_leader = threading.Event()
    users.before_login = has_leader.wait
    with Client(cluster.addresses, user="alice", password=SECRET) as client:
        expected = "it needs a leader for that"
        with timeout_of(client, 1):
            wait_until(lambda: any(expected in row.error for row in client.status()), "the status gives the reason")
        has_leader.set()
        client.set("key", "value")


def test_status_waits_for_members_that_check_the_password_slowly(cluster, users, monkeypatch):
    """The check takes a minute on the client's clock."""
    is_checking, may_respond, skipped_s = threading.Event(), threading.Event(), 0

    def wait(worker, mailbox, until):
        nonlocal skipped_s
        if skipped_s == 60:
            may_respond.set()
        elif is_checking.is_set():
            skipped_s += 1
            return None
        return really_wait(worker, mailbox, until - skipped_s)

    users.before_login = lambda: (is_checking.set(), may_respond.wait(60))
    for module in "discovery.cluster", "access.login":
        monkeypatch.setattr(f"raftkv.client.{module}.monotonic", lambda: monotonic() + skipped_s)
    with Client(cluster.addresses, timeout=120, user="alice", password=SECRET) as client:
        really_wait = type(client._cluster.worker).wait
        monkeypatch.setattr(type(client._cluster.worker), "wait", wait)
        roles = sorted(row.role for row in client.status())
        may_respond.set()
    assert (roles, skipped_s) == (["follower", "follower", "leader"], 60)


def test_client_without_a_user_learns_that_it_needs_one(cluster):
    with Client(cluster.addresses, timeout=30) as client, pytest.raises(NotApplied, match="give a name and a password"):
        client.get("key")


def test_client_that_knows_the_leader_learns_at_once_that_it_needs_a_user(cluster, users, monkeypatch):
    users.is_enabled = False
    with Client(cluster.addresses, timeout=30) as client:
        assert client.members()  # finds the leader, but opens no stream to it
        users.is_enabled = True
        monkeypatch.setattr(search, "_TRUST_S", 0.0)  # as if some time had passed
        for call in (lambda: client.get("key"), client.members):
            with timeout_of(client, 3600), pytest.raises(NotApplied, match="give a name and a password"):
                call()


@pytest.mark.parametrize(("needs_login", "calls"), [(None, 1), (is_token_refused, 2)])
def test_refused_call_is_repeated_only_if_the_client_can_get_another_token(needs_login, calls):
    opened, ends, refusal = [], [], RpcError(StatusCode.UNAUTHENTICATED, "user name is empty")

    def open_stream(address, path, received, ended, connect_s, silence_s):
        opened.append(path)
        return SimpleNamespace(send=lambda data, is_last: ended(refusal))

    MemberCall("h:1", "Status", b"", lambda *end: ends.append(end), open_stream=open_stream, needs_login=needs_login)
    assert opened == ["/RaftNode/Status"] * calls
    assert ends == [(b"", refusal)]


def test_password_is_read_from_its_file_again(cluster, users, tmp_path):
    file = tmp_path / "password"
    file.write_text(f"{SECRET}\n")
    with Client(cluster.addresses, user="alice", password=file) as client:
        client.set("key", "1")
        users.passwords["alice"] = "another"
        file.write_text("another\n")
        users.end_tokens()
        cluster.elect(2)
        client.set("key", "2")
    with pytest.raises(ValueError, match="can't be read"):
        Client(cluster.addresses, user="alice", password=tmp_path / "missing")


def test_relative_path_means_the_directory_in_which_the_client_was_made(cluster, tmp_path, monkeypatch):
    (tmp_path / "password").write_text(SECRET)
    monkeypatch.chdir(tmp_path)
    with Client(cluster.addresses, user="alice", password=Path("password")) as client:
        monkeypatch.chdir("/")
        client.set("key", "value")
        with pickle.loads(pickle.dumps(client)) as copy:
            assert copy.get("key") == b"value"


@pytest.mark.parametrize(
    ("arguments", "text"),
    [
        ({"user": "alice"}, "password is missing"),
        ({"password": SECRET}, "user is missing"),
        ({"user": "alice", "password": b"bytes"}, "password must be str"),
        ({"user": "", "password": SECRET}, "name of the user is empty"),
        ({"user": "alice", "password": ""}, "password is empty"),
        ({"user": "alice", "password": f"{SECRET}\udc80"}, "not UTF-8"),
        ({"key": "key.pem"}, "without cert"),
        ({"ca": "missing.pem"}, "missing.pem"),
        ({"ca": 1}, "path of a file"),
    ],
)
def test_invalid_arguments_are_refused_when_the_client_is_made(arguments, text):
    for kind in (Client, AsyncClient):
        with pytest.raises(NotApplied, match=text) as caught:
            kind(["127.0.0.1:1"], **arguments)
        assert SECRET not in str(caught.value)


@pytest.mark.parametrize("encoding", ["utf-8-sig", "utf-16"])
def test_password_file_may_have_a_byte_order_mark(encoding, tmp_path):
    (tmp_path / "password").write_bytes("sécret\r\n".encode(encoding))
    assert make_access(user="ann", password=tmp_path / "password").login.password() == "sécret"


@needs_posix
def test_password_may_come_from_a_pipe():
    """As with `--password-file <(command)` in a shell."""
    reading, writing = os.pipe()
    with open(reading, "rb"):
        with open(writing, "wb") as pipe:
            pipe.write(b"secret\n")
        access = make_access(user="ann", password=Path(f"/dev/fd/{reading}"))
        assert [access.login.password(), access.login.password()] == ["secret", "secret"]
        assert access.successor().login.password() == "secret"  # as after a fork
        assert access.arguments["password"] == "secret"  # for a pickle, and for the program of LOCK
