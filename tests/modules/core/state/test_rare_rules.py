"""Inputs for released rules that ordinary work rarely reaches, so that the replay on the last release compares them.

Names and sizes are written out, so that the inputs do not follow a changed constant. test_boundaries.py has the limits.
"""

import pytest

from raftkv.common.protocol import errors
from raftkv.common.protocol import signatures as ops
from raftkv.common.protocol.operations import DONE, Code, Operation, Status, encode_arguments
from raftkv.common.protocol.requests import ENDS_WITH_KEYS, RequestKind, put_operation, request_operation
from raftkv.common.protocol.revisions import to_etcd
from raftkv.core.raft.types import EntryKind
from raftkv.core.state.deadlines.clock import ClockEntry
from raftkv.core.state.etcd.leases import encode_renewals
from raftkv.core.state.record import lease_of, version_of
from raftkv.wire.etcd import rpc_pb2 as rpc
from tests.modules.core.state.etcd.test_auth_changes import Machine as AuthMachine
from tests.modules.core.state.test_quotas import quota, sized
from tests.support.workers import Workplace

MIB = 1 << 20
KEY, LEASE, DEADLINE = 160, 8, 40
"""The bytes that each key counts besides its name and its value, and those of a lease and a deadline."""


def encoded(arguments):
    return arguments if isinstance(arguments, Operation) else Operation(*encode_arguments(arguments))


def run(machine, *operations):
    """Apply each operation as an entry, and return the last one's result."""
    return [machine.run(encoded(each))[0] for each in operations][-1]


def put(key, value=b"", **fields):
    return put_operation(rpc.PutRequest(key=key, value=value, **fields))


def transaction(*steps, **fields):
    return request_operation(RequestKind.TXN, rpc.TxnRequest(success=steps, **fields))


def grant(id, ends_with_keys=False):
    request = request_operation(RequestKind.LEASE_GRANT, rpc.LeaseGrantRequest(ID=id, TTL=60))
    return request._replace(expected=ENDS_WITH_KEYS) if ends_with_keys else request


def workplace(version=10):
    machine = Workplace(version)
    machine.enter(EntryKind.RENEWALS, b"")
    return machine


# ---- keys with special names -----------------------------------------------------------------------------------------


@pytest.mark.parametrize("is_restored", [False, True], ids=["applied", "restored"])
@pytest.mark.parametrize(
    ("key", "value", "ttl", "is_spared"),
    [
        (b"a/done", b"", 0, True),
        (b"a/done", b"0123456789abcdef", 60, True),
        (b"a/done", b"0A", 0, False),
        (b"a/done", b"0g0", 0, False),
        (b"a/done/more", b"", 0, False),
        (b"a/undone", b"", 0, False),
        (b"a/tick", b"", 60, True),
        (b"a/tick", b"ff", 0, True),
        (b"a/tick", b"<html>", 60, False),
        (b"a/ticks", b"", 60, False),
        (b"a/.start/tick", b"", 0, True),
        (b"a/.schedule", b"{}", 0, False),
        (b"a/.jobs/1", b"job", 60, True),
        (b"a/.taken/1", b"", 60, True),
        (b"a/.taken/.priority/1", b"5", 0, True),
        (b"a/.failed/1", b"job", 0, True),
        (b"a/.jobs", b"", 0, False),
        (b"a/.other/1", b"", 0, False),
        (b"celery/pieces/1", b"piece", 0, True),
        (b"celery/pieces/1", b"piece", 60, True),
        (b"celery/results/1", b"result", 60, False),
        (b"a/celery/pieces/1", b"piece", 0, False),
        (b"django/tasks/results/1", b"task", 0, True),
        (b"django/tasks/results/1", b"task", 60, False),
        (b"django/tasks/results/1/done", b"", 60, False),
    ],
)
def test_eviction_spares_a_key_by_its_name_its_value_and_its_ttl(key, value, ttl, is_spared, is_restored):
    machine = workplace()
    prefix = key[:1]
    run(machine, quota(2000, evicts=1, prefix=prefix), ops.SetWithTtl(key, value, ttl))
    machine = machine.restored() if is_restored else machine
    assert run(machine, sized(prefix + b"1"), sized(prefix + b"2")) == DONE
    assert (machine.get(key) is not None) == is_spared


@pytest.mark.parametrize(
    ("key", "ends_with_keys", "is_spared"), [(b"q/a", False, True), (b"q/a", True, False), (b"q/a/7", True, True)]
)
def test_eviction_spares_a_key_whose_lease_may_be_renewed(key, ends_with_keys, is_spared):
    machine = workplace()
    # A second key keeps the lease from becoming a deadline.
    run(machine, quota(2000, evicts=1), grant(7, ends_with_keys), ops.Lock(b"other", b"", 7), put(key, lease=7))
    assert run(machine, sized(b"q/1"), sized(b"q/2")) == DONE
    assert (machine.get(key) is not None) == is_spared


@pytest.mark.parametrize(
    ("suffix", "ttl", "is_admitted"),
    [
        (b"tick", 60, True),
        (b"20270101T000000Z/tick", 60, True),
        (b"tick", 0, False),
        (b"done", 60, False),
        (b"a-tick", 60, False),
        (b"tick/more", 60, False),
    ],
)
def test_store_without_a_reserve_admits_only_the_expiring_marker_of_a_schedule(suffix, ttl, is_admitted):
    machine = workplace()
    machine.write(b"filler", bytes(2 * MIB))
    machine.max_state_bytes = 1
    revision = run(machine, ops.Lock(b"q", b"", 7, ttl=10)).value
    result = run(machine, ops.Mark(b"q", b"", 7, revision, ttl, suffix))
    assert result.status is (Status.DONE if is_admitted else Status.FAILED)


def test_return_without_an_id_gives_back_the_job_whose_key_sorts_first():
    machine = workplace()
    machine.put_jobs(b"2", b"1", b"3")
    for _ in range(3):
        machine.take(lease=7)
    assert run(machine, ops.ReturnJob(b"q", 7)) == DONE
    assert [id for id in (b"1", b"2", b"3") if machine.find(b"q/.taken/" + id) is None] == [b"1"]


def test_failed_job_never_overwrites_an_earlier_one():
    machine = workplace()
    machine.write(b"q/.failed/1", b"first")
    machine.write(b"q/.failed/1~%d" % to_etcd(machine.revision + 2), b"second")
    machine.put_jobs(b"1")
    put_at = to_etcd(machine.revision)
    _, revision = machine.take(lease=7)
    assert run(machine, ops.ReturnJob(b"q", 7, revision, sets_aside=1, id=b"1")) == DONE
    assert machine.get(b"q/.failed/1~%d~%d" % (put_at, put_at)) == b"value of 1"


# ---- deadlines that have passed, but whose keys are still there ------------------------------------------------------

OVERDUE = b"k", b"q/.jobs/1", b"window#count/20.000", b"lock/7"
LATER_KEYS = [ops.SetWithTtl(b"%d" % number, b"", 9) for number in range(40)]
"""These end earlier, so the few deletions with which each entry begins do not get to the keys of OVERDUE."""


def with_overdue_keys():
    """Return a machine at the moment at which the keys of OVERDUE end, and the id of the first one's deadline."""
    machine = workplace()
    run(machine, *LATER_KEYS, ops.Set(b"window", b"20.000"), *(ops.SetWithTtl(key, b"7", 10) for key in OVERDUE))
    machine.time_ms = 10_000
    return machine, lease_of(machine.find(b"k"))


IS_THERE = {"key": b"k", "target": rpc.Compare.VERSION, "result": rpc.Compare.GREATER, "version": 0}
USES_OF_OVERDUE_KEYS = {
    "set": lambda lease: ops.Set(b"k", b"1"),
    "set_with_ttl": lambda lease: ops.SetWithTtl(b"k", b"1", 5),
    "expire": lambda lease: ops.Expire(b"k", 5),
    "increment": lambda lease: ops.IncrementWithTtl(b"k", b"1", 5),
    "increment_existing": lambda lease: ops.IncrementExisting(b"k", b"1"),
    "count_in_window": lambda lease: ops.CountInWindow(b"window", b"1", 5, 10_000),
    "put_job": lambda lease: ops.PutJob(b"q", b"job", 0, b"1"),
    "take_job": lambda lease: ops.TakeJob(b"q", 7, ttl=10),
    "lock_with_its_lease": lambda lease: ops.Lock(b"lock", b"", lease),
    "put_with_its_lease": lambda lease: put(b"other", lease=lease),
    "request_with_its_lease": lambda lease: put(b"other", lease=lease, prev_kv=True),
    "transaction_with_its_lease": lambda lease: transaction({"request_put": {"key": b"other", "lease": lease}}),
    "put_that_keeps_its_lease": lambda lease: put(b"k", ignore_lease=True),
    "put_that_keeps_its_value": lambda lease: put(b"k", ignore_value=True),
    "comparison": lambda lease: transaction(compare=[IS_THERE]),
    "nested_put": lambda lease: transaction({"request_txn": {"success": [{"request_put": {"key": b"k"}}]}}),
    "put_on_failure": lambda lease: transaction(
        compare=[{**IS_THERE, "key": b"missing"}], failure=[{"request_put": {"key": b"k", "ignore_value": True}}]
    ),
    "delete": lambda lease: transaction({"request_delete_range": {"key": b"k"}}),
    "read": lambda lease: transaction({"request_range": {"key": b"k"}}),
}


def observed(machine, result):
    """The outcome without the revisions, which depend on when the other keys were deleted."""
    is_revision = result.status in (Status.DONE, Status.NOT_DONE) and result.value > 10
    reply = result.response.responses[0] if getattr(result.response, "responses", None) else rpc.ResponseOp()
    found = reply.response_range.count + reply.response_delete_range.deleted
    machine.enter(EntryKind.SETTINGS, ClockEntry(None).encode())
    pairs = machine.copy_records().items()
    keys = sorted((key, machine.get(key), version_of(record)) for key, record in pairs)
    return result.status, None if is_revision else result.value, found, keys


@pytest.mark.parametrize("use", USES_OF_OVERDUE_KEYS)
def test_overdue_key_and_its_lease_count_as_deleted(use):
    machine, lease = with_overdue_keys()
    swept, _ = with_overdue_keys()
    swept.enter(EntryKind.SETTINGS, ClockEntry(None).encode())
    assert swept.all_keys() == [b"window"]
    operation = USES_OF_OVERDUE_KEYS[use](lease)
    result = run(machine, operation)
    assert machine.find(b"39"), "the entry has deleted all overdue keys first, so this test shows nothing"
    assert observed(machine, result) == observed(swept, run(swept, operation))


@pytest.mark.parametrize(("time_ms", "is_kept"), [(9_999, True), (10_000, False)])
def test_renewal_does_not_revive_an_overdue_key(time_ms, is_kept):
    machine, lease = with_overdue_keys()
    machine.time_ms = time_ms
    machine.enter(EntryKind.RENEWALS, encode_renewals([lease]))
    assert (lease in machine.leases, machine.find(b"k") is not None) == (is_kept, is_kept)


def test_lease_of_an_overdue_key_can_still_be_revoked():
    machine, lease = with_overdue_keys()
    result = run(machine, request_operation(RequestKind.LEASE_REVOKE, rpc.LeaseRevokeRequest(ID=lease)))
    assert result.status is Status.DONE
    assert machine.find(b"k") is None


@pytest.mark.parametrize(
    "use",
    [lambda: put(b"other", lease=7), lambda: ops.Lock(b"other", b"", 7), lambda: ops.TakeJob(b"q", 7)],
    ids=["put", "lock", "take"],
)
def test_overdue_lease_is_valid_until_an_entry_revokes_it(use):
    machine = workplace()
    run(machine, ops.PutJob(b"q", b"job", 0, b"1"), ops.Lock(b"lock", b"", 7, ttl=10))
    machine.time_ms = 60_000
    assert run(machine, use()).status is Status.DONE
    assert len(machine.leases[7].keys) == 2


# ---- byte counts, and what a full store admits -----------------------------------------------------------------------

PLAIN, TIMED, LEASED = ops.Set(b"q/k", b"9"), ops.SetWithTtl(b"q/k", b"9", 60), put(b"q/k", b"9", lease=7)
NEW = KEY + len(b"q/k") + 1
JOB = KEY + len(b"q/.jobs/1") + 3
DELAY = KEY + len(b"q/.taken/1")
PRIORITY = KEY + len(b"q/.taken/.priority/1") + 2
WINDOW = KEY + len(b"q/w") + len(b"6.000") + KEY + len(b"q/w#count/6.000") + 1
SPACE = {
    # name: the key before, the write, the free bytes that it needs, and the bytes that it takes
    "set": (None, PLAIN, NEW, NEW),
    "set_longer": (PLAIN, ops.Set(b"q/k", b"123"), 2, 2),
    "set_with_ttl": (None, TIMED, NEW + DEADLINE, NEW + DEADLINE),
    "ttl_for_plain_key": (PLAIN, ops.Expire(b"q/k", 60), DEADLINE, DEADLINE),
    "ttl_for_leased_key": (LEASED, TIMED, DEADLINE - LEASE, DEADLINE - LEASE),
    "value_in_place_of_ttl": (TIMED, ops.Set(b"q/k", bytes(DEADLINE + 2)), 1, 1),
    "value_in_place_of_lease": (LEASED, ops.Set(b"q/k", bytes(LEASE + 2)), 1, 1),
    "set_if_absent": (None, ops.SetIfAbsentWithTtl(b"q/k", b"9", 60), NEW + DEADLINE, NEW + DEADLINE),
    "compare_and_set": (PLAIN, ops.CompareAndSet(b"q/k", b"123", b"9"), 2, 2),
    "new_counter": (None, ops.IncrementWithTtl(b"q/k", b"1", 0), NEW + LEASE, NEW),
    "longer_counter_with_ttl": (TIMED, ops.IncrementExisting(b"q/k", b"1"), 1, 1),
    "longer_counter_with_lease": (LEASED, ops.IncrementExisting(b"q/k", b"1"), 1, 1),
    "window": (None, ops.CountInWindow(b"q/w", b"1", 5, 1000), WINDOW + 2 * DEADLINE, WINDOW + 2 * DEADLINE),
    "put": (None, put(b"q/k", b"9"), NEW, NEW),
    "put_with_lease": (None, LEASED, NEW + LEASE, NEW + LEASE),
    "put_with_lease_for_ttl": (None, put(b"q/k", b"9", lease=8), NEW + DEADLINE, NEW + DEADLINE),
    "put_that_keeps_the_ttl": (TIMED, put(b"q/k", b"123", ignore_lease=True), 2, 2),
    "put_that_keeps_the_value": (PLAIN, put(b"q/k", lease=7, ignore_value=True), LEASE, LEASE),
    "two_puts": (None, transaction(*({"request_put": {"key": key}} for key in (b"q/a", b"q/b"))), *[2 * (KEY + 3)] * 2),
    "job": (None, ops.PutJob(b"q", b"job", 0, b"1"), JOB, JOB),
    "delayed_job": (None, ops.PutJob(b"q", b"job", 5, b"1"), *[JOB + DELAY + DEADLINE] * 2),
    "urgent_job": (None, ops.PutJobWithOptions(b"q", b"job", 0, -5, 0, b"1"), *[JOB + PRIORITY] * 2),
    "job_with_all_options": (
        *(None, ops.PutJobWithOptions(b"q", b"job", 5, -5, 60, b"1")),
        *[JOB + DELAY + PRIORITY + 3 * DEADLINE] * 2,
    ),
}


@pytest.mark.parametrize("missing", [0, 1], ids=["enough", "one_byte_short"])
@pytest.mark.parametrize("limit", ["store", "quota"])
@pytest.mark.parametrize("name", SPACE)
def test_write_needs_and_takes_an_exact_number_of_bytes(name, limit, missing):
    before, write, needed, taken = SPACE[name]
    machine = workplace()
    run(machine, sized(b"q/filler"), grant(7), grant(8, ends_with_keys=True), *filter(None, [before]))
    size = machine.state_bytes
    if limit == "store":
        machine.max_state_bytes = size + needed - missing
    else:
        run(machine, quota(size + needed - missing))
    result = run(machine, write)
    assert (result.status is Status.DONE, machine.state_bytes - size) == ((False, 0) if missing else (True, taken))


@pytest.mark.parametrize("missing", [0, 1], ids=["enough", "one_byte_short"])
@pytest.mark.parametrize(
    ("write", "needed"),
    [(TIMED, NEW + LEASE), (ops.PutJob(b"q", b"job", 5, b"1"), JOB + DELAY + LEASE)],
    ids=["set", "job"],
)
def test_ttl_needs_only_the_bytes_of_a_lease_before_version_9(write, needed, missing):
    machine = workplace(8)
    machine.max_state_bytes = needed - missing
    assert run(machine, write).status is (Status.NO_SPACE if missing else Status.DONE)


@pytest.mark.parametrize("missing", [0, 1], ids=["enough", "one_byte_short"])
@pytest.mark.parametrize(("level", "reserve"), [(1, MIB // 4), (2, MIB // 2), (3, MIB // 2)])
def test_reserve_of_each_level_grows_by_the_holds_of_jobs(level, reserve, missing):
    """A transaction cannot ask for more than the second level."""
    machine = workplace()
    machine.put_jobs(b"1")
    machine.take(lease=7)
    machine.max_state_bytes = machine.state_bytes
    value = bytes(reserve + DELAY + LEASE - KEY - 1 + missing)
    result = run(machine, transaction({"request_put": {"key": b"k", "value": value}}, reserve=level))
    assert (result.status, result.value if missing else 0) == (
        (Status.FAILED, errors.NO_SPACE.number) if missing else (Status.DONE, 0)
    )


@pytest.mark.parametrize(
    ("missing", "status"), [(0, Status.DONE), (1, Status.FAILED)], ids=["enough", "one_byte_short"]
)
def test_holds_of_jobs_at_most_double_the_reserve_for_results(missing, status):
    machine = workplace()
    machine.put_jobs(*(b"%01000d" % number for number in range(250)))
    for _ in range(250):
        machine.take(lease=7)
    machine.max_state_bytes = machine.state_bytes
    value = bytes(MIB // 2 - KEY - 1 + missing)
    assert run(machine, transaction({"request_put": {"key": b"k", "value": value}}, reserve=1)).status is status


@pytest.mark.parametrize(
    "write",
    [
        ops.Set(b"q/k", b"1"),
        ops.Set(b"q/k", b""),
        ops.IncrementExisting(b"q/k", b"-1"),
        put(b"q/k", b"1"),
        ops.Delete(b"q/k"),
    ],
    ids=["same_size", "shorter", "counter", "put", "delete"],
)
def test_store_above_its_limit_admits_a_write_that_does_not_grow(write):
    machine = workplace()
    run(machine, PLAIN)
    machine.max_state_bytes = 1
    assert run(machine, write).status is Status.DONE


# ---- invalid requests ------------------------------------------------------------------------------------------------


def test_request_that_cannot_be_decoded_fails_without_an_effect():
    machine = workplace()
    assert run(machine, Operation(Code.REQUEST, bytes([RequestKind.TXN]), b"\xff")).status is Status.FAILED
    assert machine.revision == 0


@pytest.mark.parametrize(
    ("kind", "message", "error"),
    [
        (RequestKind.AUTH_ENABLE, rpc.AuthEnableRequest(), None),
        (RequestKind.USER_ADD, rpc.AuthUserAddRequest(), errors.USER_EMPTY),
        (RequestKind.USER_ADD, rpc.AuthUserAddRequest(name="root"), errors.USER_EXISTS),
        (RequestKind.USER_GRANT_ROLE, rpc.AuthUserGrantRoleRequest(user="root", role="root"), None),
        (RequestKind.USER_REVOKE_ROLE, rpc.AuthUserRevokeRoleRequest(name="root", role="r"), errors.ROLE_NOT_GRANTED),
        (RequestKind.ROLE_ADD, rpc.AuthRoleAddRequest(), errors.ROLE_EMPTY),
        (RequestKind.ROLE_ADD, rpc.AuthRoleAddRequest(name="r"), errors.ROLE_EXISTS),
        (RequestKind.ROLE_GRANT_PERMISSION, rpc.AuthRoleGrantPermissionRequest(name="r"), errors.PERMISSION_NOT_GIVEN),
    ],
)
def test_repeated_or_incomplete_change_of_users_changes_nothing(kind, message, error):
    machine = AuthMachine()
    machine.ask(RequestKind.ROLE_ADD, rpc.AuthRoleAddRequest(name="r"))
    machine.enable()
    before = machine.auth
    assert machine.ask(kind, message, secret=b"another") is error
    assert machine.auth == before
