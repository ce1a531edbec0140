"""The requests of etcd's API, as the state machine carries them out. tests/etcd compares their responses with
etcd's."""

from raftkv.common.protocol import errors
from raftkv.common.protocol.errors import ERRORS
from raftkv.common.protocol.operations import Code, Operation, Result, Status, encode_operations
from raftkv.common.protocol.requests import RequestKind, put_operation, request_operation
from raftkv.core.raft.types import Entry, EntryKind
from raftkv.core.state.machine import StateMachine
from raftkv.core.state.snapshot_format import decode
from raftkv.core.state.term_settings import TermSettings, encode_settings
from raftkv.wire.etcd import rpc_pb2 as rpc
from tests.support.machines import digest_of
from tests.support.request_machine import SETTINGS, Machine
from tests.support.snapshots import BytesSource, encoded


def test_invalid_request_is_an_error_and_changes_nothing():
    machine = Machine()
    for payload in (b"", b"\xff", b"\x0a\x01"):
        for kind in (b"", b"\x00", b"\x03", b"\xff"):
            [result] = machine.run(Operation(Code.REQUEST, kind, payload))
            assert result.status in (Status.DONE, Status.FAILED)
    assert (machine.revision, len(machine)) == (0, 0)


def test_requests_are_refused_until_all_members_know_them():
    machine = StateMachine()
    put = encode_operations([put_operation(rpc.PutRequest(key=b"k"))], 0, 0)
    assert machine.apply(Entry(1, 1, EntryKind.BATCH, put, 0)) == [Result(Status.MALFORMED)]


def test_history_begins_with_a_revision_of_its_own():
    """The changes of the oldest revision that can be read must be there for a watch."""
    machine = StateMachine()
    machine.apply(Entry(1, 1, EntryKind.TEXT, b"SET a 1", 0))
    machine.apply(Entry(2, 1, EntryKind.SETTINGS, encode_settings(SETTINGS), 0))
    assert (machine.revision, machine.history.compacted, len(machine.history)) == (2, 2, 0)


def test_next_leaders_first_entry_does_not_end_the_history():
    machine = Machine()
    machine.write(b"k")
    old = TermSettings(bytes(16), 50, 10**6, 1000)
    machine.enter(EntryKind.NO_OP, encode_settings(old))
    assert (machine.history_limits, len(machine.history)) == ((100, 1 << 20), 1)


def test_history_is_bounded_in_changes_and_in_bytes():
    machine = Machine()
    for number in range(500):
        machine.write(b"k", b"%d" % number)
    assert 100 <= len(machine.history) <= 113
    for _ in range(20):
        machine.write(b"large", bytes(200_000))
    assert machine.history.size <= (1 << 20) * 9 // 8 + 200_200


def test_native_write_takes_a_key_from_its_lease():
    machine = Machine()
    machine.run(request_operation(RequestKind.LEASE_GRANT, rpc.LeaseGrantRequest(ID=7, TTL=10)))
    machine.write(b"a", b"1", lease=7)
    machine.write(b"b", b"1", lease=7)
    machine.run(Operation(Code.SET, b"a", b"2"))
    assert machine.leases[7].keys == {b"b"}
    machine.run(request_operation(RequestKind.LEASE_REVOKE, rpc.LeaseRevokeRequest(ID=7)))
    assert (machine.get(b"a"), machine.get(b"b")) == (b"2", None)


def test_end_of_a_lease_deletes_all_of_its_keys_in_one_revision():
    for count in (1, 3):
        machine = Machine()
        machine.run(request_operation(RequestKind.LEASE_GRANT, rpc.LeaseGrantRequest(ID=7, TTL=10)))
        machine.write(b"other", b"v")
        for number in range(count):
            machine.write(b"k%d" % number, b"v", lease=7)
        before = machine.revision
        machine.run(request_operation(RequestKind.LEASE_REVOKE, rpc.LeaseRevokeRequest(ID=7)))
        assert (machine.all_keys(), machine.revision) == ([b"other"], before + 1)


def test_key_cannot_be_put_with_an_unknown_lease():
    result = Machine().write(b"k", lease=9)
    assert (result.status, result.value) == (Status.FAILED, errors.LEASE_NOT_FOUND.number)


def raise_alarm(machine, kind, action=rpc.AlarmRequest.ACTIVATE):
    alarm = rpc.AlarmRequest(action=action, memberID=2, alarm=kind)
    [result] = machine.run(request_operation(RequestKind.ALARM, alarm))
    return [each.alarm for each in result.response.alarms]


def outcome(machine, kind, request):
    """The error of a request; None if it has been carried out."""
    [result] = machine.run(request_operation(kind, request))
    return ERRORS[result.value] if result.status is Status.FAILED else None


def transaction(*then, otherwise=()):
    return rpc.TxnRequest(success=then, failure=otherwise)


PUT = rpc.RequestOp(request_put=rpc.PutRequest(key=b"k"))
DELETE = rpc.RequestOp(request_delete_range=rpc.DeleteRangeRequest(key=b"k"))


def test_full_cluster_takes_no_keys_until_its_alarm_is_ended():
    machine = Machine()
    assert raise_alarm(machine, rpc.NOSPACE) == [rpc.NOSPACE]
    assert machine.write(b"k").value == errors.NO_SPACE.number
    for request in (transaction(PUT), transaction(otherwise=[PUT])):
        assert outcome(machine, RequestKind.TXN, request) is errors.NO_SPACE
    assert outcome(machine, RequestKind.LEASE_GRANT, rpc.LeaseGrantRequest(ID=1, TTL=9)) is errors.NO_SPACE
    assert outcome(machine, RequestKind.TXN, transaction(DELETE)) is None
    assert outcome(machine, RequestKind.DELETE_RANGE, DELETE.request_delete_range) is None
    assert raise_alarm(machine, rpc.NOSPACE, rpc.AlarmRequest.DEACTIVATE) == [rpc.NOSPACE]
    assert machine.write(b"k").status is Status.DONE


def test_corrupt_cluster_takes_no_writes_until_its_alarm_is_ended():
    machine = Machine()
    raise_alarm(machine, rpc.CORRUPT)
    assert machine.write(b"k").value == errors.CORRUPT.number
    assert outcome(machine, RequestKind.DELETE_RANGE, DELETE.request_delete_range) is errors.CORRUPT
    assert outcome(machine, RequestKind.COMPACT, rpc.CompactionRequest()) is errors.CORRUPT
    raise_alarm(machine, rpc.CORRUPT, rpc.AlarmRequest.DEACTIVATE)
    assert machine.write(b"k").status is Status.DONE


def test_alarm_without_a_name_can_be_raised_and_ended():
    machine = Machine()
    assert raise_alarm(machine, 9) == [9]
    assert raise_alarm(machine, 9, rpc.AlarmRequest.DEACTIVATE) == [9]
    assert not machine.alarms


def test_snapshot_keeps_history_leases_and_alarms():
    machine = Machine()
    machine.run(request_operation(RequestKind.LEASE_GRANT, rpc.LeaseGrantRequest(ID=-7, TTL=10)))
    for number in range(300):
        machine.write(b"k%d" % (number % 7), b"%d" % number, lease=-7 if number % 3 else 0)
    machine.run(Operation(Code.DELETE, b"k3"))
    alarm = rpc.AlarmRequest(action=rpc.AlarmRequest.ACTIVATE, memberID=2, alarm=rpc.NOSPACE)
    machine.run(request_operation(RequestKind.ALARM, alarm))
    restored = StateMachine()
    restored.restore(decode(BytesSource(encoded(machine)[1]))[1])
    assert digest_of(restored) == digest_of(machine)
    assert restored.state_bytes == machine.state_bytes
