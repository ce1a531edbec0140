"""Calls of Lock whose clients give up and call again with the same lease."""

from itertools import product
from types import SimpleNamespace

import pytest

from raftkv.common.protocol.requests import RequestKind, request_operation
from raftkv.core.replica.inputs import Applied, Served, Unknown, Write
from raftkv.core.state.sorting import Sorter
from raftkv.server.services import failures
from raftkv.server.services.auth.callers import Callers
from raftkv.server.services.coordination.locks import Locks
from raftkv.server.services.kv.service import KV
from raftkv.server.services.requests.proposer import Proposer
from raftkv.wire.etcd import lock_pb2 as locks
from raftkv.wire.etcd import rpc_pb2 as rpc
from tests.support.fake_host import UNCHECKED
from tests.support.long_tests import slow_test
from tests.support.request_machine import Machine

LEASE = 7
KEY = b"lock/7"


@pytest.fixture
def machine():
    machine = Machine()
    machine.run(request_operation(RequestKind.LEASE_GRANT, rpc.LeaseGrantRequest(ID=LEASE, TTL=10)))
    return machine


class Member:
    """A member whose writes wait until a test commits them. Its reads get a response at once, as under a leader's
    lease."""

    member_id = cluster_id = term = 1
    revision = 0
    etcd_api_enabled = is_leader = True

    def __init__(self, machine):
        self.writes = []
        self.responses = []
        self.state = machine
        kv = KV(Proposer(self, self, 60.0), Sorter(machine, None), None, 100)
        leases = SimpleNamespace(grant=lambda _, caller, reply: reply(rpc.LeaseGrantResponse(ID=LEASE)))
        self.watchers = []
        hub = SimpleNamespace(run_soon=lambda work: work(), add=self.watchers.append, remove=self.watchers.remove)
        self._concurrency = Locks(kv, Callers(machine, str), leases, hub, lambda: bool(machine.alarms))

    def confirm(self, confirmed):
        return False

    def enqueue(self, item):
        if isinstance(item, Write):
            self.writes.append(item)
        else:
            item.caller.respond(Served(item.read(self.state)))

    def is_batching(self):
        return False

    def refuses_writes(self):
        return False

    def flush(self): ...

    def write(self, operation, done, auth_revision, call):
        """A follower that has too many writes for the leader."""
        done(failures.TOO_MANY_REQUESTS)

    def tick(self):
        self._concurrency.tick()

    def lock(self, name=b"lock", lease=LEASE):
        return self._concurrency.lock(locks.LockRequest(name=name, lease=lease), UNCHECKED, self.responses.append)

    @property
    def repeats(self):
        """Whether the next tick will repeat a deletion."""
        return bool(self._concurrency.retries)

    def commit(self, count=100):
        """Commit the oldest writes, and those that follow from them, but no more than `count`."""
        while self.writes and count:
            count -= 1
            write = self.writes.pop(0)
            write.caller.respond(Applied(self.state.enter(write.proposal.kind, write.proposal.payload)))

    def lose_writes(self):
        """Let the writes fail, though they may have been committed."""
        writes, self.writes = self.writes, []
        for write in writes:
            write.caller.respond(Unknown("it was lost"))


def test_lock_is_kept_if_an_earlier_call_with_its_lease_was_given_up(machine):
    member = Member(machine)
    member.lock().give_up()
    member.lock()
    member.commit()
    [response] = member.responses
    assert response.key == KEY
    assert machine.find(KEY) is not None


ORDERS = [*product((0, 1), repeat=6)]
"""The member that commits its next write, for each step."""


def test_lock_is_kept_if_an_earlier_call_at_another_member_was_given_up(machine):
    """The writes of the two members may be committed in any order."""
    for order in ORDERS:
        members = first, second = Member(machine), Member(machine)
        first.lock().give_up()
        second.lock()
        for number in order:
            members[number].commit(1)
        second.commit()
        first.commit()
        [response] = second.responses
        assert response.key == KEY, order
        assert machine.find(KEY) is not None, order
        machine.run(request_operation(RequestKind.DELETE_RANGE, rpc.DeleteRangeRequest(key=KEY)))


@slow_test
def test_no_key_is_left_if_all_calls_were_given_up(machine):
    for order in ORDERS:
        for step in range(len(order)):
            members = first, second = Member(machine), Member(machine)
            first.lock().give_up()
            place = second.lock()
            for number in order[:step]:
                members[number].commit(1)
            place.give_up()
            for number in order[step:]:
                members[number].commit(1)
            second.commit()
            first.commit()
            assert second.responses or machine.find(KEY) is None, (order, step)
            machine.run(request_operation(RequestKind.DELETE_RANGE, rpc.DeleteRangeRequest(key=KEY)))


def test_no_key_is_left_if_its_deletion_was_lost(machine):
    member = Member(machine)
    member.lock().give_up()
    member.commit(1)
    assert machine.find(KEY) is not None
    member.lose_writes()
    member.tick()
    member.commit()
    assert machine.find(KEY) is None


def test_no_key_is_left_if_its_deletion_was_refused(machine):
    member = Member(machine)
    place = member.lock()
    member.is_leader = False
    place.give_up()
    member.commit()
    member.tick()
    assert machine.find(KEY) is not None
    member.is_leader = True
    member.tick()
    member.commit()
    assert machine.find(KEY) is None


def test_deletion_waits_for_the_end_of_the_alarm_that_refuses_it(machine):
    def change_alarm(action):
        machine.run(request_operation(RequestKind.ALARM, rpc.AlarmRequest(action=action, alarm=rpc.CORRUPT)))

    member = Member(machine)
    member.lock().give_up()
    member.commit(1)
    change_alarm(rpc.AlarmRequest.ACTIVATE)
    member.commit()
    member.tick()
    assert not member.writes, "a deletion that fails would be repeated, and fill the log"
    member.lock(b"other")
    member.commit()
    change_alarm(rpc.AlarmRequest.DEACTIVATE)
    member.tick()
    assert not any(b"other" in write.proposal.payload for write in member.writes), "that key was never written"
    member.commit()
    assert machine.find(KEY) is None


@pytest.mark.parametrize("size", [800_000, 1_200_000])
def test_deletion_is_not_repeated_if_the_name_was_too_long_to_be_written(machine, size):
    member = Member(machine)
    member.lock(bytes(size), lease=0)
    [response] = member.responses
    assert "larger than max" in response.details
    assert not member.repeats


def test_lock_is_kept_if_the_outcome_of_an_earlier_call_is_unknown(machine):
    first, second = Member(machine), Member(machine)
    first.lock()
    second.lock()
    second.commit()
    first.lose_writes()
    first.tick()
    first.commit()
    assert [(error.code.name, error.kind) for error in first.responses] == [("UNKNOWN", failures.TIMED_OUT_LEADER_LOST)]
    assert second.responses[0].key == KEY
    assert machine.find(KEY) is not None


def test_lock_is_not_granted_for_a_key_that_was_created_again(machine):
    """The lease has ended while the call waited, and the client has called again with a new lease of the same id."""
    machine.write(b"lock/1")
    first, second = Member(machine), Member(machine)
    first.lock()
    first.commit()
    machine.run(request_operation(RequestKind.LEASE_REVOKE, rpc.LeaseRevokeRequest(ID=LEASE)))
    machine.write(b"lock/2")
    machine.run(request_operation(RequestKind.LEASE_GRANT, rpc.LeaseGrantRequest(ID=LEASE, TTL=10)))
    second.lock()
    second.commit()
    machine.run(request_operation(RequestKind.DELETE_RANGE, rpc.DeleteRangeRequest(key=b"lock/1")))
    [watcher] = first.watchers
    watcher.sink.send(b"")
    assert first.responses == [failures.SESSION_EXPIRED], "the client of lock/2 holds the lock"
    assert second.responses == []


def test_lock_with_a_long_name_is_taken_again_with_its_lease(machine):
    """The second call reads the key, and the response is too large for an ordinary message."""
    member = Member(machine)
    for _ in range(2):
        member.lock(bytes(70_000))
        member.commit()
    first, second = member.responses
    assert first.key == second.key
