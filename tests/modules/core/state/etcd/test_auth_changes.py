"""Requests that change users and roles, and writes whose permission was checked before such a change."""

import random

import pytest

from raftkv.common.protocol import errors
from raftkv.common.protocol.errors import ERRORS
from raftkv.common.protocol.operations import Code, Operation, Result, Status, encode_operations
from raftkv.common.protocol.requests import RequestKind, request_operation
from raftkv.core.raft.types import Entry, EntryKind
from raftkv.core.state.auth.auth import NO_AUTH, AuthRole, User
from raftkv.core.state.auth.rights import PermissionType
from raftkv.core.state.entries import proposal_of
from raftkv.core.state.machine import StateMachine
from raftkv.core.state.snapshot_format import decode, encode
from raftkv.core.state.term_settings import TermSettings, encode_settings
from raftkv.wire.etcd import rpc_pb2 as rpc
from tests.support.auth_requests import random_auth_entry
from tests.support.long_tests import slow_variants
from tests.support.machines import digest_of
from tests.support.snapshots import BytesSource

SETTINGS = TermSettings(bytes(16), 100, 10**6, 1000, 0, max_history_changes=100, max_history_bytes=1 << 20)
WRITE = Operation(Code.SET, b"k", b"v")


class Machine(StateMachine):
    def __init__(self):
        super().__init__()
        self.enter(EntryKind.SETTINGS, encode_settings(SETTINGS))

    def enter(self, kind, payload):
        return self.apply(Entry(self.applied_index + 1, 1, kind, payload, 0))

    def checked(self, *operations, revision=0, session=0, lowest=0):
        proposal = proposal_of(encode_operations(operations, session, lowest), revision)
        return self.enter(proposal.kind, proposal.payload)

    def ask(self, kind, request=None, secret=b"", revision=1 << 40):
        """The error of a request, None if it succeeds."""
        [result] = self.checked(request_operation(kind, request or rpc.AuthEnableRequest(), secret), revision=revision)
        return error_of(result)

    def add_user(self, name, *roles, password=b"hash"):
        assert self.ask(RequestKind.USER_ADD, rpc.AuthUserAddRequest(name=name), password) is None
        for role in roles:
            assert self.ask(RequestKind.USER_GRANT_ROLE, rpc.AuthUserGrantRoleRequest(user=name, role=role)) is None

    def grant(self, role, key, end=b"", permission=PermissionType.READWRITE):
        permission = {"key": key, "range_end": end, "permType": int(permission)}
        request = rpc.AuthRoleGrantPermissionRequest(name=role, perm=permission)
        return self.ask(RequestKind.ROLE_GRANT_PERMISSION, request)

    def enable(self):
        self.add_user("root", "root")
        assert self.ask(RequestKind.AUTH_ENABLE, secret=b"key") is None


def error_of(result):
    return ERRORS[result.value] if result.status is Status.FAILED else None


@pytest.fixture
def machine():
    return Machine()


def test_roles_and_permissions_give_rights(machine):
    machine.ask(RequestKind.ROLE_ADD, rpc.AuthRoleAddRequest(name="r"))
    assert machine.grant("r", b"a", b"b") is None
    machine.add_user("u", "r")
    assert machine.auth.users == {"u": User(b"hash", frozenset({"r"}))}
    assert machine.auth.rights("u").may_write(b"a", b"b")
    assert machine.grant("r", b"a", b"b", PermissionType.READ) is None, "replaces the permission of the same range"
    assert machine.auth.roles == {"r": AuthRole({(b"a", b"b"): PermissionType.READ})}
    assert not machine.auth.rights("u").may_write(b"a")
    revoke = rpc.AuthRoleRevokePermissionRequest(role="r", key=b"a", range_end=b"b")
    assert machine.ask(RequestKind.ROLE_REVOKE_PERMISSION, revoke) is None
    assert machine.ask(RequestKind.ROLE_REVOKE_PERMISSION, revoke) is errors.PERMISSION_NOT_GRANTED
    assert not machine.auth.rights("u").may_read(b"a")


def test_deleted_role_is_taken_from_its_users(machine):
    machine.ask(RequestKind.ROLE_ADD, rpc.AuthRoleAddRequest(name="r"))
    machine.add_user("u", "r")
    assert machine.ask(RequestKind.ROLE_DELETE, rpc.AuthRoleDeleteRequest(role="r")) is None
    assert machine.auth.users["u"].roles == frozenset()


def test_each_change_raises_the_revision_by_one(machine):
    assert machine.auth.revision == 1
    machine.add_user("root", "root")
    assert machine.auth.revision == 3
    assert machine.ask(RequestKind.AUTH_ENABLE) is None
    assert machine.auth.revision == 3
    assert machine.ask(RequestKind.AUTH_DISABLE, rpc.AuthDisableRequest()) is None
    assert machine.auth.revision == 4
    assert machine.ask(RequestKind.USER_DELETE, rpc.AuthUserDeleteRequest(name="x")) is errors.USER_NOT_FOUND
    assert machine.auth.revision == 4


def test_authentication_needs_a_root_user_with_the_root_role(machine):
    assert machine.ask(RequestKind.AUTH_ENABLE) is errors.ROOT_USER_MISSING
    machine.add_user("root")
    assert machine.ask(RequestKind.AUTH_ENABLE) is errors.ROOT_ROLE_MISSING
    assert not machine.auth.enabled


def test_root_stays_while_authentication_is_enabled(machine):
    machine.enable()
    machine.ask(RequestKind.ROLE_ADD, rpc.AuthRoleAddRequest(name="root"))
    for kind, request in [
        (RequestKind.USER_DELETE, rpc.AuthUserDeleteRequest(name="root")),
        (RequestKind.USER_REVOKE_ROLE, rpc.AuthUserRevokeRoleRequest(name="root", role="root")),
        (RequestKind.ROLE_DELETE, rpc.AuthRoleDeleteRequest(role="root")),
    ]:
        assert machine.ask(kind, request) is errors.INVALID_AUTH_MANAGEMENT
    assert machine.ask(RequestKind.AUTH_DISABLE, rpc.AuthDisableRequest()) is None
    assert machine.ask(RequestKind.USER_DELETE, rpc.AuthUserDeleteRequest(name="root")) is None


def test_user_without_password_never_gets_one(machine):
    machine.add_user("u", password=b"")
    request = rpc.AuthUserChangePasswordRequest(name="u")
    assert machine.ask(RequestKind.USER_CHANGE_PASSWORD, request, b"hash") is None
    assert machine.auth.users["u"].password == b""


@pytest.mark.parametrize(("key", "end"), [(b"", b""), (b"b", b"b"), (b"b", b"a")])
def test_empty_range_cannot_be_granted(machine, key, end):
    machine.ask(RequestKind.ROLE_ADD, rpc.AuthRoleAddRequest(name="r"))
    assert machine.grant("r", key, end) is errors.INVALID_AUTH_MANAGEMENT


# ---- writes and the revision -----------------------------------------------------------------------------------------


def test_write_is_refused_if_a_right_was_taken_after_its_check(machine):
    machine.enable()
    machine.ask(RequestKind.ROLE_ADD, rpc.AuthRoleAddRequest(name="r"))
    machine.add_user("u", "r")
    checked_at = machine.auth.revision
    machine.add_user("another")
    assert machine.checked(WRITE, revision=checked_at) == [Result(Status.DONE)], "more rights harm no write"
    machine.ask(RequestKind.USER_REVOKE_ROLE, rpc.AuthUserRevokeRoleRequest(name="u", role="r"))
    [result] = machine.checked(Operation(Code.DELETE, b"k"), revision=checked_at)
    assert error_of(result) is errors.OLD_AUTH_REVISION
    assert machine.get(b"k") == b"v"
    assert machine.checked(WRITE, revision=machine.auth.revision) == [Result(Status.DONE)]


def test_narrower_permission_counts_for_earlier_checks(machine):
    machine.enable()
    machine.ask(RequestKind.ROLE_ADD, rpc.AuthRoleAddRequest(name="r"))
    machine.grant("r", b"k")
    checked_at = machine.auth.revision
    machine.grant("r", b"other")
    assert machine.checked(WRITE, revision=checked_at) == [Result(Status.DONE)]
    machine.grant("r", b"k", permission=PermissionType.READ)
    assert error_of(machine.checked(WRITE, revision=checked_at)[0]) is errors.OLD_AUTH_REVISION


def test_unchecked_writes_are_refused_while_authentication_is_enabled(machine):
    write = encode_operations([WRITE, WRITE], 0, 0)
    machine.enable()
    for kind, payload in [
        (EntryKind.BATCH, write),
        (EntryKind.TEXT, b"SET k v"),
        (EntryKind.CHECKED, bytes(8) + write),
    ]:
        assert {error_of(result) for result in machine.enter(kind, payload)} == {errors.USER_EMPTY}
    assert len(machine) == 0
    machine.ask(RequestKind.AUTH_DISABLE, rpc.AuthDisableRequest())
    assert machine.enter(EntryKind.BATCH, write) == [Result(Status.DONE)] * 2


def test_write_allowed_before_authentication_was_enabled_again_is_refused(machine):
    machine.enable()
    checked_at = machine.auth.revision
    machine.ask(RequestKind.AUTH_DISABLE, rpc.AuthDisableRequest())
    assert machine.checked(WRITE, revision=checked_at) == [Result(Status.DONE)]
    machine.ask(RequestKind.AUTH_ENABLE, secret=b"key")
    assert error_of(machine.checked(WRITE, revision=checked_at)[0]) is errors.OLD_AUTH_REVISION


def test_refusal_in_a_session_is_final(machine):
    """The client has been told that the write failed, so a repetition in another entry must not apply it."""
    [opened] = machine.enter(EntryKind.BATCH, encode_operations([Operation(Code.OPEN_SESSION)], 0, 0))
    machine.enable()
    numbered = WRITE._replace(sequence=1)
    [refused] = machine.checked(numbered, session=opened.value, lowest=1)
    assert error_of(refused) is errors.USER_EMPTY
    assert machine.checked(numbered, session=opened.value, lowest=1, revision=machine.auth.revision) == [refused]
    assert len(machine) == 0


def test_users_cannot_be_changed_by_a_plain_batch(machine):
    """Members of an earlier version do not know the request, so it must fail here in the same way."""
    add = request_operation(RequestKind.USER_ADD, rpc.AuthUserAddRequest(name="u"), b"hash")
    [result] = machine.enter(EntryKind.BATCH, encode_operations([add], 0, 0))
    assert error_of(result) is errors.MALFORMED
    assert machine.auth is NO_AUTH


# ---- members and snapshots -------------------------------------------------------------------------------------------


def restored(machine):
    content = b"".join(encode(machine.freeze(), b""))
    other = StateMachine()
    other.restore(decode(BytesSource(content))[1])
    return other


@pytest.mark.parametrize("seed", range(5))
@slow_variants
def test_members_agree_after_random_requests(seed):
    """One member applies the log, the other is replaced by one from its own snapshot again and again."""
    rng = random.Random(seed)
    one, other = Machine(), Machine()
    for machine in (one, other):
        machine.enable()
    for _ in range(400):
        proposal = random_auth_entry(rng)
        entry = Entry(one.applied_index + 1, 1, proposal.kind, proposal.payload)
        assert one.apply(entry) == other.apply(entry)
        assert one.auth == other.auth
        if rng.random() < 0.1:
            other = restored(other)
        assert digest_of(one) == digest_of(other)
        assert not one.auth.enabled or one.auth.rights("root").is_root


def test_snapshot_has_the_new_format_only_if_there_are_users(machine):
    def version():
        return next(encode(machine.freeze(), b""))[8]

    assert version() == 2
    machine.thaw()
    machine.add_user("u")
    assert version() == 3
