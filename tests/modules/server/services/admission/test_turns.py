"""Expensive writes wait for their turn, and all others pass."""

import time
from dataclasses import replace
from types import SimpleNamespace

import pytest

from raftkv.common.protocol.guards import encode_guard, encode_hold
from raftkv.common.protocol.operations import Code, Operation, Status, encode_operations
from raftkv.common.protocol.requests import RequestKind, request_operation
from raftkv.common.protocol.versions import GUARDS_VERSION
from raftkv.common.rpc.errors import RpcError
from raftkv.common.rpc.sockets.accounts import MEMBERS
from raftkv.core.replica.inputs import Applied, NotLeader, Refused, Unknown
from raftkv.server.services import failures
from raftkv.server.services.admission import costs, turns
from raftkv.server.services.admission.costs import cost_of
from raftkv.server.services.requests import costly_calls
from raftkv.server.services.requests.write_order import WriteOrder
from raftkv.server.services.server import Server
from raftkv.wire.etcd import rpc_pb2 as rpc
from tests.support.fake_host import LIMITS, UNCHECKED, FakeHost
from tests.support.request_machine import Machine

ALL = {"key": b"app/", "range_end": b"app0"}
FEW = {"key": b"app/00", "range_end": b"app/01"}


def filled():
    machine = Machine()
    machine.run(*[Operation(Code.SET, b"app/%03d" % number) for number in range(300)])
    return machine


def comparing(key, bounds=ALL):
    """A transaction that compares a range, and writes the key."""
    compare = rpc.Compare(**bounds, target=rpc.Compare.MOD, result=rpc.Compare.GREATER)
    return rpc.TxnRequest(compare=[compare], success=[rpc.RequestOp(request_put=rpc.PutRequest(key=key))])


def costly(key):
    return request_operation(RequestKind.TXN, comparing(key))


class Member:
    """A server whose replica applies a write only when the test says so."""

    def __init__(self):
        self.host = host = FakeHost()
        host.machine, host.etcd_api_enabled = filled(), True
        self.proposed, self.background, self.outcomes = [], [], []
        host.submit_instead = self.proposed.append
        limits = replace(LIMITS, max_batch_bytes=1 << 16, max_waiting_bytes=1 << 16, max_value_bytes=1000)
        self.server = Server(host, limits, 1.0, self.background.append)

    def stream(self):
        order = WriteOrder(UNCHECKED)

        def fail(id, cause, is_write):
            order.is_broken = True
            self.outcomes.append((id, type(cause)))

        parts = {"caller": UNCHECKED, "account": MEMBERS, "order": order, "is_single": False, "fail": fail}
        return SimpleNamespace(**parts, is_waiting=lambda: not order.is_broken)

    def send(self, stream, name, is_costly=True, forwarded_at=None):
        request = comparing(name.encode(), ALL if is_costly else FEW)
        batch = encode_operations([request_operation(RequestKind.TXN, request)], 0, 0)
        self.server.leader_only.write(stream, name, batch, lambda *_: self.outcomes.append(name), forwarded_at)

    def send_batch(self, stream, operations, guards=b""):
        """The outcome is the list of the statuses."""

        def respond(batch, refused, results):
            self.outcomes.append([result.status for result in results])

        numbered = [operation._replace(sequence=number) for number, operation in enumerate(operations, 1)]
        self.server.leader_only.write(stream, "batch", encode_operations(numbered, 0, 0), respond, guards=guards)

    def apply_next(self):
        """Apply the first proposed write, and start those whose turn has come."""
        write = self.proposed.pop(0)
        write.caller.respond(Applied(self.host.apply(write)))
        while self.background:
            self.background.pop(0)()

    def call(self, client, name, is_costly=True):
        def respond(outcome):
            self.outcomes.append((name, outcome) if isinstance(outcome, RpcError) else name)

        request = comparing(name.encode(), ALL if is_costly else FEW)
        return self.server.costly_calls.serve(self.server.kv.txn, lambda: client, MEMBERS, request, UNCHECKED, respond)

    def run(self):
        """Apply all writes, and return the outcomes."""
        while self.proposed or self.background:
            while self.proposed:
                write = self.proposed.pop(0)
                write.caller.respond(Applied(self.host.apply(write)) if write.caller.is_waiting() else NotLeader(1))
            while self.background:
                self.background.pop(0)()
        assert self.server.leader_only.budget.used == 0
        assert not self.server.costly_calls.waiting
        return self.outcomes


@pytest.fixture
def member(monkeypatch):
    """Each comparison of ALL is a wave of its own."""
    monkeypatch.setattr(turns, "WAVE_VISITS", 500)
    monkeypatch.setattr(costs, "WAVE_VISITS", 500)
    return Member()


@pytest.mark.parametrize("is_sorted", [False, True])
@pytest.mark.parametrize(
    ("message", "cost"),
    [
        (comparing(b"k"), 300),
        (comparing(b"k", FEW), 0),
        (rpc.DeleteRangeRequest(key=b"\0", range_end=b"\0"), 300),
        (rpc.DeleteRangeRequest(key=b"app/"), 0),
        (rpc.TxnRequest(failure=[{"request_txn": comparing(b"k")}, {"request_delete_range": ALL}]), 600),
        (rpc.TxnRequest(success=[{"request_range": ALL}]), 300),
        (rpc.TxnRequest(success=[{"request_range": ALL | {"limit": 1}}]), 0),
        (rpc.TxnRequest(success=[{"request_range": ALL | {"limit": 1, "sort_target": "VALUE"}}]), 300),
        (rpc.LeaseRevokeRequest(ID=5), 0),
    ],
)
def test_cost_is_the_number_of_visited_keys(message, cost, is_sorted):
    machine = filled()
    if is_sorted:
        machine.index.merge(300)
    assert cost_of(machine, message) == cost


def test_revoking_a_lease_costs_its_keys():
    machine = Machine()
    machine.grant(5, 10)
    for number in range(150):
        machine.write(b"%d" % number, lease=5)
    assert cost_of(machine, rpc.LeaseRevokeRequest(ID=5)) == 150


def test_streams_take_turns_and_keep_their_order_while_others_pass(member):
    a, b = member.stream(), member.stream()
    for name in "a1", "a2", "a-cheap", "a3", "a4":
        member.send(a, name, name != "a-cheap")
    member.send(b, "b1")
    member.send(member.stream(), "other", is_costly=False)
    member.send(member.stream(), "forwarded", forwarded_at=0)
    assert member.run() == ["a1", "other", "forwarded", "a2", "a-cheap", "b1", "a3", "a4"]


@pytest.mark.parametrize(("write_s", "pause_s"), [(1.0, 0.1), (60.0, 0.2)])
def test_pause_follows_a_write_that_exceeds_a_wave(member, monkeypatch, write_s, pause_s):
    clock = SimpleNamespace(monotonic=lambda: 0.0, sleep=lambda seconds: pauses.append((seconds, len(member.proposed))))
    pauses = []
    monkeypatch.setattr(turns, "time", clock)
    monkeypatch.setattr(turns, "WAVE_VISITS", 200)
    member.call("a", "a1")
    member.call("a", "a2")
    clock.monotonic = lambda: write_s
    member.apply_next()
    assert pauses == [(pause_s, 0)]
    assert member.run() == ["a1", "a2"]


def test_writes_that_fit_share_a_wave():
    member = Member()
    stream = member.stream()
    for number in range(10):
        member.send(stream, str(number))
    assert len(member.proposed) == 10


def test_other_writes_pass_between_the_expensive_requests_of_one_batch(member):
    stream, find = member.stream(), member.host.machine.find
    cheap = Operation(Code.SET, b"cheap")
    member.send_batch(stream, [costly(b"1"), cheap, costly(b"2"), Operation(Code.DELETE, b"missing"), costly(b"3")])
    member.send(stream, "later", is_costly=False)
    member.send(member.stream(), "other", is_costly=False)
    member.apply_next()
    member.apply_next()
    assert [key for key in (b"1", b"cheap", b"2", b"3", b"other", b"later") if find(key)] == [b"1", b"other"]
    assert member.run() == ["other", [Status.DONE] * 3 + [Status.NOT_DONE, Status.DONE], "later"]


def test_batch_that_fits_into_a_wave_is_one_entry():
    member = Member()
    member.send_batch(member.stream(), [costly(b"%d" % number) for number in range(6)])
    member.apply_next()
    assert member.outcomes == [[Status.DONE] * 6]


def test_guard_covers_all_parts_of_a_batch(member):
    member.host.machine.cluster_version = GUARDS_VERSION
    guard = encode_guard(2, 3, encode_hold(b"lost/7", 7, 2))
    member.send_batch(member.stream(), [costly(b"%d" % number) for number in range(4)], guard)
    assert member.run() == [[Status.DONE, Status.FAILED, Status.FAILED, Status.DONE]]


@pytest.mark.parametrize(
    "failure", [NotLeader(2), Refused("the disks are full", True), Unknown("the leader has changed")]
)
def test_outcome_of_a_batch_is_unknown_if_a_later_part_fails(member, failure):
    stream = member.stream()
    member.send_batch(stream, [costly(b"1"), costly(b"2"), costly(b"3")])
    member.send(stream, "later", is_costly=False)
    member.apply_next()
    member.proposed.pop().caller.respond(failure)
    assert member.run() == [("batch", Unknown), ("later", NotLeader)]
    assert member.host.machine.find(b"3") is None


def test_batch_has_no_effect_if_its_first_part_is_refused(member):
    member.send_batch(member.stream(), [costly(b"1"), costly(b"2")])
    member.proposed.pop().caller.respond(NotLeader(2))
    assert member.run() == [("batch", NotLeader)]
    assert member.host.machine.find(b"2") is None


def test_calls_take_turns_with_each_other_and_with_streams(member):
    for name in "a1", "a2", "a3":
        member.call("a", name)
    member.call("b", "b1")
    member.send(member.stream(), "s1")
    member.call("a", "cheap", is_costly=False)
    assert member.run() == ["a1", "cheap", "a2", "b1", "s1", "a3"]


def test_follower_forwards_one_wave_at_a_time(member):
    member.host.leader_id = 2
    for name in "a1", "a2", "a3":
        member.call("a", name)
    member.call("b", "cheap", is_costly=False)
    assert member.server.link.waiting_writes == 2


def test_waiting_writes_are_not_applied_after_an_earlier_one_has_failed(member):
    stream = member.stream()
    for name in "a1", "a2", "a-cheap":
        member.send(stream, name, name != "a-cheap")
    member.call("b", "b1")
    member.proposed.pop().caller.respond(Unknown("the leader has changed"))
    assert member.run() == [("a1", Unknown), ("a2", NotLeader), ("a-cheap", NotLeader), "b1"]
    assert member.host.machine.find(b"a2") is None


def test_call_that_has_ended_is_dropped_unless_it_has_been_proposed(member):
    calls = [member.call("a", name) for name in ("a1", "a2", "a3")]
    calls[0].give_up()
    calls[1].give_up()
    assert member.run() == ["a1", "a3"]


def test_call_is_refused_after_a_long_wait(member, monkeypatch):
    member.call("a", "a1")
    member.call("a", "a2")
    member.server.costly_calls.tick()
    assert not member.outcomes
    later = time.monotonic() + costly_calls.LONGEST_WAIT_S
    monkeypatch.setattr(costly_calls, "time", SimpleNamespace(monotonic=lambda: later))
    member.server.costly_calls.tick()
    assert member.run() == [("a2", failures.TOO_MANY_COSTLY_WRITES), "a1"]


def test_stopping_member_responds_to_the_waiting_calls(member):
    member.call("a", "a1")
    member.call("a", "a2")
    member.server.stop()
    assert dict(member.outcomes) == dict.fromkeys(["a1", "a2"], failures.SERVER_STOPPED)


def test_waiting_calls_count_towards_the_budget(member):
    def flood():
        for number in range(1000):
            member.call("a", str(number))

    with pytest.raises(RpcError, match="too many waiting requests"):
        flood()
    assert member.run()[:3] == ["0", "1", "2"]
