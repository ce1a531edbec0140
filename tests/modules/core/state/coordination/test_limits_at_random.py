"""A model checks the limits of queues and the turns of a group by prefix, while workers and leaders crash.

The model counts each queue's jobs, and keeps its rate as an exact fraction. It predicts each take: a queue must give
out a job if and only if its limits allow it. After a leader's crash, the new leader has loaded a snapshot, and gets the
last write again. A second member applies the same log without ever loading one, and has to agree on each result.

Idle workers wait at the leader, which must wake one of them whenever a job may be taken. Only its timer tells it that
time has passed.
"""

import math
import random
from dataclasses import dataclass, field
from fractions import Fraction
from types import SimpleNamespace

import pytest

from raftkv.common.protocol.operations import Code, Operation, encode_operations
from raftkv.common.protocol.queue_keys import JOBS, Limits, decode_job, join_names
from raftkv.common.protocol.requests import RequestKind, request_operation
from raftkv.common.protocol.versions import LIMITS_VERSION
from raftkv.core.state.entries import UNCHECKED, proposal_of
from raftkv.server.services.coordination import waits
from raftkv.wire.etcd import rpc_pb2 as rpc
from tests.support.long_tests import slow_test
from tests.support.machines import digest_of
from tests.support.workers import Workplace, operation

PREFIX = b"t/"
RATES = {b"s": 2, b"t/a": None, b"t/b": 0.5, b"t/c": 2.5, b"t/d": 4, b"u": None}
UNDER_PREFIX = [name for name in RATES if name.startswith(PREFIX)]
OFFER_MS = 250


@dataclass
class Queue:
    per_second: float | None
    limits: Limits = field(default_factory=Limits)
    is_paused: bool = False
    waiting: int = 0
    running: int = 0
    used: Fraction = Fraction(0)
    """The jobs that have begun, less those that the rate has allowed since."""

    @property
    def has_job(self):
        has_place = self.limits.running is None or self.running < self.limits.running
        has_token = self.limits.per_second is None or self.used + 1 <= max(self.per_second, 1)
        return self.waiting > 0 and not self.is_paused and has_place and has_token


class Leader:
    """What `Waits` needs of a leader. Its status shows the log time of its last entry or request."""

    is_leader = True

    def __init__(self, machine, term):
        self.machine = machine
        self.term = term
        self.log_time_ms = machine.time_ms
        self.host = self
        self.timer_due = math.inf
        self.waiters = {}
        """Each waiter -> the queues that it serves."""
        self.waits = waits.Waits(self)
        self.waits.timer = SimpleNamespace(set=self._set_timer)

    def _set_timer(self, due):
        self.timer_due = min(self.timer_due, due)

    def status(self):
        return SimpleNamespace(serving=True, term=self.term, log_time_ms=self.log_time_ms)

    def run_locked(self, work):
        work(self.machine)


class World:
    def __init__(self, seed):
        self.draw = random.Random(seed)
        self.time_ms = 1000
        self.leader = Leader(Workplace(LIMITS_VERSION), 1)
        self.follower = Workplace(LIMITS_VERSION)
        for machine in self.leader.machine, self.follower:
            self.session = machine.run(Operation(Code.OPEN_SESSION))[0].value
        self.sequence = 0
        self.queues = {name: Queue(per_second) for name, per_second in RATES.items()}
        self.holds = []
        """(queue, id, lease, revision) of each job that a worker holds."""
        self.woken = []
        """The queues that each woken worker serves."""
        self.takes = 0

    def monotonic(self):
        return self.time_ms / 1000

    def write(self, operation):
        self.sequence += 1
        batch = encode_operations([operation._replace(sequence=self.sequence)], self.session, self.sequence)
        proposal = proposal_of(batch, UNCHECKED)
        result = self._enter(proposal)
        if self.draw.random() < 0.02:
            self.leader = Leader(self.leader.machine.restored(), self.leader.term + 1)
            repeated = self._enter(proposal)
            assert repeated == result
            assert operation.code == Code.REQUEST or repeated.response == result.response
        return result

    def _enter(self, proposal):
        machines = self.leader.machine, self.follower
        [result], [other] = (each.enter(proposal.kind, proposal.payload, self.time_ms) for each in machines)
        assert (result, result.response) == (other, other.response)
        self.leader.log_time_ms = self.time_ms
        self.leader.waits.follow(self.leader.machine)
        return result

    def _draw_queues(self):
        return self.draw.choice([UNDER_PREFIX, self.draw.sample([*RATES], 1), self.draw.sample([*RATES], 2)])

    def put(self):
        name = self.draw.choice([*RATES])
        self.write(operation(Code.PUT_JOB, b"", b"%d" % self.sequence, name=name))
        self.queues[name].waiting += 1

    def take(self, names=None):
        names = names or self._draw_queues()
        lease = self.sequence + 1
        if names is UNDER_PREFIX:
            after = self.draw.choice([b"", *RATES])
            names = sorted(names, key=lambda name: name <= after)
            take = operation(Code.TAKE_JOB_BY_PREFIX, after, name=PREFIX, lease=lease, ttl=10)
        else:
            code = Code.TAKE_JOB if len(names) == 1 else Code.TAKE_ANY_JOB
            take = operation(code, name=join_names(names), lease=lease, ttl=10)
        expected = next((name for name in names if self.queues[name].has_job), None)
        result = self.write(take)
        assert bool(result.response) == bool(expected)
        if expected:
            name, _, id = decode_job(result.response).id.rpartition(JOBS)
            assert (name or names[0]) == expected
            queue = self.queues[expected]
            queue.waiting -= 1
            queue.running += 1
            queue.used += queue.limits.per_second is not None
            self.holds.append((expected, id, lease, result.value))
            self.takes += 1

    def end_hold(self):
        if not self.holds:
            return
        name, id, lease, revision = self.holds.pop(self.draw.randrange(len(self.holds)))
        ack = operation(Code.ACK_JOB, tail=id, name=name, lease=lease, revision=revision)
        crash = request_operation(RequestKind.LEASE_REVOKE, rpc.LeaseRevokeRequest(ID=lease))
        release = operation(Code.RETURN_JOB_BY_PREFIX, name=name[:1], lease=lease)
        end = self.draw.choice([ack, ack, crash, release])
        self.write(end)
        self.queues[name].running -= 1
        self.queues[name].waiting += end is not ack

    def set_limits(self):
        name, queue = self.draw.choice([*self.queues.items()])
        queue.limits = Limits(self.draw.choice([None, 1, 2]), queue.per_second if self.draw.random() < 0.9 else None)
        self.write(operation(Code.SET_QUEUE_LIMITS, name=name, tail=queue.limits.encode()))

    def pause_or_resume(self):
        name, queue = self.draw.choice([*self.queues.items()])
        queue.is_paused = self.draw.random() < 0.2
        self.write(operation(Code.PAUSE_QUEUE, name=name, pauses=queue.is_paused))

    def wait(self):
        names = self._draw_queues()
        leader = self.leader
        leader.log_time_ms = self.time_ms
        is_prefix = names is UNDER_PREFIX

        def wake(_):
            self.woken.append(leader.waiters.pop(waiter))

        waiter = waits.Waiter(PREFIX if is_prefix else join_names(names), 0, False, wake, is_prefix)
        if leader.waits.ask(leader.machine, waiter):
            assert any(self.queues[name].has_job for name in names)
            self.take(names)
        else:
            leader.waiters[waiter] = names
            leader.waits.add(leader.machine, waiter)

    def let_time_pass(self, milliseconds=None):
        milliseconds = milliseconds or self.draw.choice([1, 10, 50, 100, 250, 400, 2500])
        self.time_ms += milliseconds
        for queue in self.queues.values():
            queue.used = max(queue.used - Fraction(queue.per_second or 0) * milliseconds / 1000, Fraction(0))
        if self.leader.timer_due <= self.monotonic():
            self.leader.timer_due = math.inf
            self.leader.waits.offer_throttled()
        self.leader.waits.tick()

    def run_woken(self):
        while self.woken:
            self.take(self.woken.pop(0))

    def check_that_no_worker_sleeps_beside_a_job(self):
        """A woken worker of a group may take from another queue than it was offered, so an offer may have to expire."""

        def neglected():
            return {name for names in self.leader.waiters.values() for name in names if self.queues[name].has_job}

        self.run_woken()
        names = neglected()
        for _ in range(3):
            if names:
                self.let_time_pass(OFFER_MS + 1)
                names &= neglected()
                self.run_woken()
        assert not names


STEPS = [World.put] * 6 + [World.take] * 3 + [World.wait] * 5 + [World.end_hold] * 6 + [World.let_time_pass] * 2
STEPS += [World.set_limits, World.set_limits, World.pause_or_resume]


@pytest.mark.parametrize("seed", [0, *(pytest.param(seed, marks=slow_test) for seed in range(1, 10))])
def test_takes_obey_the_limits_and_no_allowed_job_waits(seed, monkeypatch):
    world = World(seed)
    monkeypatch.setattr(waits, "time", world)
    for _ in range(2000):
        world.draw.choice(STEPS)(world)
        world.check_that_no_worker_sleeps_beside_a_job()
    assert world.takes > 300
    assert digest_of(world.leader.machine) == digest_of(world.follower)
