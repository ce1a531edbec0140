"""The operation INCREMENT."""

from dataclasses import replace

import pytest

from raftkv.common.protocol import errors
from raftkv.common.protocol.operations import Code, Operation, Result, Status, encode_operations
from raftkv.common.protocol.requests import RequestKind, put_operation, request_operation
from raftkv.core.raft.types import EntryKind
from raftkv.core.state.entries import proposal_of
from raftkv.core.state.machine import StateMachine
from raftkv.core.state.snapshot_format import decode, encode
from raftkv.core.state.term_settings import encode_settings, encode_version
from raftkv.wire.etcd import rpc_pb2 as rpc
from tests.support.machines import Record, decode_record
from tests.support.state_driver import DONE, MALFORMED, NO_SPACE, SETTINGS, Driver, set_


class Content:
    name = "snapshot"

    def __init__(self, machine):
        self._data = b"".join(encode(machine.freeze(), b""))
        self.size = len(self._data)

    def read(self, offset, length):
        return self._data[offset : offset + length]


def incr(amount=b"1", sequence=0):
    return Operation(Code.INCREMENT, b"n", amount, sequence=sequence)


def apply(driver, *operations, session=0):
    proposal = proposal_of(encode_operations(operations, session, 1), 0)
    return driver.apply(proposal.kind, proposal.payload)


def number(value):
    return Result(Status.DONE, value % 2**64)


def failed(error):
    return Result(Status.FAILED, error.number)


def test_increments_are_applied_in_order_with_other_operations():
    driver = Driver()
    results = apply(driver, incr(), set_(b"n", b"7"), incr(b"-9"), incr(b"2"))
    assert results == [number(1), DONE, number(-2), number(0)]
    assert (driver.machine.get(b"n"), driver.machine.revision) == (b"0", 4)


@pytest.mark.parametrize("value", [b"", b"x", b"1.0", b" 1", b"1\n", b"+1", b"01", b"-0", b"1_0", "٣".encode()])
def test_value_that_is_no_plain_number_stays(value):
    driver = Driver()
    assert apply(driver, set_(b"n", value), incr(), incr(value)) == [DONE, failed(errors.NOT_A_NUMBER), MALFORMED]
    assert driver.machine.get(b"n") == value


@pytest.mark.parametrize(("limit", "step"), [(2**63 - 1, b"1"), (-(2**63), b"-1")])
def test_number_has_64_bits(limit, step):
    assert apply(Driver(), incr(b"%d" % limit), incr(step)) == [number(limit), failed(errors.OVERFLOW)]


def test_full_store_refuses_only_a_longer_number():
    driver = Driver(replace(SETTINGS, max_state_bytes=162))
    assert apply(driver, incr(b"8"), incr(), incr()) == [number(8), number(9), NO_SPACE]


def test_retry_gets_the_first_result_also_after_a_snapshot():
    driver = Driver()
    session, operations = driver.open_session(), (incr(b"-5", 1), incr(b"5", 2), incr(b"5", 3))
    first = apply(driver, *operations, session=session)
    driver.apply(EntryKind.SETTINGS, encode_version(5))
    content, driver.machine = Content(driver.machine), StateMachine()
    driver.machine.restore(decode(content)[1])
    assert apply(driver, *operations, session=session) == first == [number(-5), number(0), number(5)]
    assert (driver.machine.get(b"n"), driver.machine.cluster_version) == (b"5", 5)


def test_increment_in_another_kind_of_entry_is_malformed():
    driver = Driver()
    assert driver.batch(set_(b"k", b""), incr()) == [MALFORMED]
    assert len(driver.machine) == 0


def test_unchecked_batch_with_an_increment_cannot_change_users():
    driver = Driver()
    driver.apply(EntryKind.SETTINGS, encode_settings(replace(SETTINGS, max_history_changes=9, max_history_bytes=999)))
    add_role = request_operation(RequestKind.ROLE_ADD, rpc.AuthRoleAddRequest(name="role"))
    assert apply(driver, incr(), add_role) == [number(1), failed(errors.MALFORMED)]


def test_key_keeps_its_lease_and_the_history_has_each_number():
    driver = Driver()
    driver.apply(EntryKind.SETTINGS, encode_settings(replace(SETTINGS, max_history_changes=9, max_history_bytes=9999)))
    grant = request_operation(RequestKind.LEASE_GRANT, rpc.LeaseGrantRequest(ID=7, TTL=60))
    apply(driver, grant, put_operation(rpc.PutRequest(key=b"n", value=b"9", lease=7)))
    size = driver.machine.state_bytes
    assert apply(driver, incr(), incr(b"5")) == [number(10), number(15)]
    assert decode_record(driver.machine.find(b"n")) == Record(b"15", 1, 3, 3, lease=7)
    assert [decode_record(each.record).value for each in driver.machine.history.changes(0)] == [b"9", b"10", b"15"]
    assert driver.machine.state_bytes == size + 1
    apply(driver, request_operation(RequestKind.LEASE_REVOKE, rpc.LeaseRevokeRequest(ID=7)))
    assert (len(driver.machine), driver.machine.state_bytes) == (0, 0)
