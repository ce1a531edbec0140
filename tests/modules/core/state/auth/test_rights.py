"""The permissions that grants give, compared with a slow check of each key."""

from itertools import product

import pytest
from hypothesis import given
from hypothesis import strategies as st

from raftkv.core.state.auth.auth import NO_AUTH, Auth, AuthRole, User
from raftkv.core.state.auth.rights import ALL_KEYS, PermissionType, Rights
from raftkv.core.state.machine import StateMachine

READ, WRITE, READWRITE = PermissionType


def reader(*ranges):
    return Rights(False, [(each, READ) for each in ranges])


def test_grant_of_a_key_allows_that_key_alone():
    rights = reader((b"b", b""))
    assert rights.may_read(b"b")
    assert not any(rights.may_read(key) for key in (b"a", b"b\0", b"bb", b"c", b"\0"))
    assert not rights.may_read(b"b", b"c")
    assert rights.may_read(b"b", b"b\0")


def test_grant_of_a_prefix_allows_its_keys_and_ranges():
    rights = reader((b"a/", b"a0"))
    assert rights.may_read(b"a/")
    assert rights.may_read(b"a/x", b"a/y")
    assert rights.may_read(b"a/", b"a0")
    assert not rights.may_read(b"a0")
    assert not rights.may_read(b"a/", b"a0\0")
    assert not rights.may_read(b"a/", b"\0")
    assert not rights.may_read(b"a", b"a0")


def test_range_end_of_one_zero_byte_has_no_limit():
    rights = reader((b"m", b"\0"))
    assert rights.may_read(b"\xff" * 9)
    assert rights.may_read(b"m", b"\0")
    assert rights.may_read(b"n", b"o")
    assert not rights.may_read(b"l", b"\0")


def test_several_grants_cover_a_range_together():
    rights = reader((b"c", b"e"), (b"a", b"c"), (b"e", b""), (b"e\0", b"g"))
    assert rights.may_read(b"a", b"g")
    assert not rights.may_read(b"a", b"g\0")
    assert not reader((b"a", b"c"), (b"c\0", b"e")).may_read(b"b", b"d")


def test_grant_of_all_keys_covers_every_form_of_all_keys():
    rights = reader(ALL_KEYS)
    assert rights.may_read(b"\0", b"\0")
    assert rights.may_read(b"", b"\0")
    assert rights.may_read(b"")
    assert not reader((b"\0\0", b"\0")).may_read(b"", b"\0")


def test_empty_range_needs_the_right_to_its_first_key():
    assert reader((b"k", b"")).may_read(b"k", b"b")
    assert not reader((b"b", b"")).may_read(b"k", b"b")
    assert not reader().may_read(b"k", b"k")


def test_permissions_to_read_and_to_write_are_separate():
    rights = Rights(False, [((b"r", b""), READ), ((b"w", b""), WRITE), ((b"x", b""), READWRITE)])
    assert [rights.may_read(key) for key in (b"r", b"w", b"x")] == [True, False, True]
    assert [rights.may_write(key) for key in (b"r", b"w", b"x")] == [False, True, True]


def test_root_may_do_everything():
    rights = Rights(True)
    assert rights.is_root
    assert rights.may_read(b"\0", b"\0")
    assert rights.may_write(b"any")


KEYS = [bytes(letters) for n in range(4) for letters in product(b"\0ab", repeat=n)][1:]
keys = st.sampled_from(KEYS)
ranges = st.tuples(keys, st.one_of(st.just(b""), st.just(b"\0"), keys))


def contains(key_range, key):
    begin, end = key_range
    return key == begin if end == b"" else key >= begin if end == b"\0" else begin <= key < end


@given(st.lists(ranges.filter(lambda each: each[1] in (b"", b"\0") or each[0] < each[1]), max_size=5), ranges)
def test_range_is_allowed_if_each_key_is(grants, asked):
    """The keys have up to three letters; one more letter finds what lies between two of them."""
    probes = [key + more for key in KEYS for more in (b"", b"\0", b"b")]
    wanted = [key for key in probes if contains(asked, key)] or [asked[0]]
    allowed = all(any(contains(grant, key) for grant in grants) for key in wanted)
    assert reader(*grants).may_read(*asked) == allowed


def test_new_state_machine_has_no_users():
    assert StateMachine().auth is NO_AUTH
    assert not NO_AUTH.enabled
    assert NO_AUTH.rights("root") is None


def test_rights_of_a_user_are_those_of_all_roles():
    roles = {"first": AuthRole({(b"a", b"b"): READ}), "second": AuthRole({(b"b", b"c"): READWRITE})}
    users = {"both": User(roles=frozenset(roles)), "none": User(), "admin": User(roles=frozenset({"root"}))}
    auth = Auth(True, 5, b"key", users, roles)
    assert auth.rights("both").may_read(b"a", b"c")
    assert not auth.rights("both").may_write(b"a")
    assert not auth.rights("none").may_read(b"a")
    assert auth.rights("admin").is_root, "although the role does not exist"
    assert auth.rights("nobody") is None


@pytest.mark.parametrize("secret", ["hash", "token"])
def test_secrets_are_not_printed(secret):
    assert secret not in repr(Auth(True, 1, b"token", {"u": User(b"hash")}))
