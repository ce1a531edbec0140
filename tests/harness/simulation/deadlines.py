"""Simulates keys with deadlines while wall clocks jump, leaders change, and all members restart.

The end of a key enters the history as a transaction that deletes its value, at any time from its deadline on. So a key
that ends early, or returns, is not linearizable. A second check finds the keys that end late.
"""

import math
from dataclasses import replace
from functools import partial
from random import Random

from raftkv.common.protocol import signatures as ops
from raftkv.common.protocol.operations import Operation, Status, encode_arguments
from raftkv.common.protocol.versions import STATE_VERSION
from raftkv.core.raft.types import EntryKind, Proposal
from raftkv.core.replica.inputs import Applied, NotLeader, Query, Served
from raftkv.core.state.term_settings import encode_settings, encode_version
from tests.harness.linearizability import history
from tests.harness.linearizability.checker import check
from tests.harness.linearizability.history import Kind, Outcome
from tests.support.machines import digest_of
from tests.support.raft_cluster import Cluster
from tests.support.raft_member import Response
from tests.support.request_machine import SETTINGS

_ROUNDING_S = 0.01
_LATE_PER_TERM_S = 0.5
"""A new leader may wait so long for the end of its predecessor's lease."""


class ClockedCluster(Cluster):
    """Its members have wall clocks, and a state machine with deadlines."""

    def __init__(self, size: int = 3, version: int = STATE_VERSION, **options) -> None:
        self.wrong_by: dict[int, float] = {}
        super().__init__(size, **options)
        payloads = encode_settings(SETTINGS), encode_version(version)
        self.finish(self.propose(self.run_until_serving().id, *(Proposal(EntryKind.SETTINGS, p) for p in payloads)))

    def wall_clocks(self, id: int) -> dict[int, tuple[float, float]]:
        heard = [m.id for m in self.members.values() if m.is_up and not m.paused and (m.id, id) not in self.cut]
        return {each: (1e9 + self.wrong_by.get(each, 0),) * 2 for each in heard}

    def send(self, id: int, arguments) -> Response:
        self.members[id].machine.expects_deadline = True
        return self.batch(id, Operation(*encode_arguments(arguments)))

    def read(self, id: int, key: bytes) -> Response:
        member, response = self.members[id], Response()
        if found := member.replica.read_without_lock([key], lambda: member.clock(self.now)):
            response.respond(Served(found.values()[0]))
        else:
            self.run_round(member, [Query(lambda machine: machine.get(key), response, [key])])
        return response

    def finish(self, response: Response):
        assert self.run_until(lambda: response.outcome is not None)
        return response.outcome

    def set(self, key: bytes, ttl: int) -> None:
        assert self.finish(self.send(self.run_until_serving().id, ops.SetWithTtl(key, b"v", ttl))).results

    def has(self, key: bytes) -> bool:
        return self.finish(self.read(self.run_until_serving().id, key)).value is not None

    def switch_off(self, seconds: float) -> None:
        for id in self.members:
            self.crash(id)
        self.run(seconds)

    def switch_on(self, *ids: int) -> None:
        for id in ids or self.members:
            if not self.members[id].is_up:
                self.start(id)


class DeadlineRun:
    def __init__(self, seed: int) -> None:
        self._rng = rng = Random(seed)
        delay = rng.choice([0.001, 0.02, 0.08])
        self._cluster = ClockedCluster(rng.choice([1, 3, 3, 5]), seed=seed, network=lambda _: (delay * rng.random(),))
        self._has_jumps = seed % 2 == 0
        self._calls: list[history.Operation] = []
        self._latest_ends: dict[bytes, tuple[float, int]] = {}
        """Value -> by when it has to end, and the term in which it was written."""

    def run(self) -> None:
        """Raises AssertionError."""
        cluster, rng = self._cluster, self._rng
        for step in range(400):
            cluster.run(0.2 * rng.random())
            if rng.random() < 0.05:
                self._have_fault()
            if leaders := [m.id for m in cluster.members.values() if m.is_up and m.leads and not m.paused]:
                self._call(rng.choice(leaders), b"%d" % (step // 30 + rng.randrange(3)), b"%d" % step)
        self._heal()
        cluster.wrong_by.clear()
        cluster.run(40)
        machines = [member.machine for member in cluster.members.values()]
        assert not any(map(len, machines)), "keys that nobody reads are not deleted"
        assert len({*map(digest_of, machines)}) == 1, "the members differ"
        verdict = check(self._calls)
        assert not verdict.violations + verdict.undecided, str(verdict)

    def _heal(self) -> None:
        self._cluster.heal()
        self._cluster.switch_on()
        for id in self._cluster.members:
            self._cluster.resume(id)

    def _have_fault(self) -> None:
        cluster, rng, ids = self._cluster, self._rng, [*self._cluster.members]
        self._heal()
        member = cluster.members[rng.choice(ids)]
        if member.machine.applied_index >= member.storage.first_index():
            cluster.compact(member.id)
        if rng.random() < 0.3:
            cluster.switch_off(rng.choice([0.1, 3, 15]))
            cluster.switch_on(*rng.sample(ids, len(ids) // 2 + 1))
        elif leader := cluster.serving():
            rng.choice([cluster.crash, cluster.isolate, cluster.pause, cluster.restart])(leader.id)
        if self._has_jumps:
            self._set_clocks(ids)

    def _set_clocks(self, ids: list[int]) -> None:
        rng = self._rng
        self._cluster.wrong_by = {id: rng.choice([-3600, -4, 0, 4, 3600]) for id in rng.sample(ids, len(ids) // 2)}

    def _call(self, id: int, key: bytes, value: bytes) -> None:
        cluster, ttl = self._cluster, self._rng.choice([1, 1, 2, 5, 20])
        kind = self._rng.choice([*[Kind.GET] * 5, Kind.SET, Kind.SET_IF_ABSENT])
        call = history.Operation(f"n{id}", kind, key, cluster.now, value=value)
        returned = partial(self._returned, len(self._calls), ttl, cluster.members[id].raft.current_term)
        self._calls.append(call)
        if kind is Kind.GET:
            response = cluster.read(id, key)
        else:
            end = history.Operation("deadline", Kind.TRANSACTION, b"", cluster.now + ttl - _ROUNDING_S)
            self._calls.append(replace(end, found=((key, value),), written=((key, None),)))
            response = cluster.send(
                id, (ops.SetWithTtl if kind is Kind.SET else ops.SetIfAbsentWithTtl)(key, value, ttl)
            )
        response.callback = returned
        if response.outcome is not None:
            returned(response.outcome)

    def _returned(self, position: int, ttl: int, term: int, outcome) -> None:
        call = replace(self._calls[position], returned_at=self._cluster.now)
        if isinstance(outcome, Served):
            call = replace(call, outcome=Outcome.OK, result=outcome.value)
            end, written_in = self._latest_ends.get(outcome.value, (math.inf, term))
            late = call.invoked_at - end - _LATE_PER_TERM_S * (term - written_in)
            assert late < _ROUNDING_S or (self._has_jumps and term != written_in), f"{call} is {late:.3f} s late"
        elif isinstance(outcome, Applied):
            is_done = outcome.results[0].status is Status.DONE
            call = replace(call, outcome=Outcome.OK, result=None if call.kind is Kind.SET else is_done)
            self._latest_ends[call.value] = self._cluster.now + ttl, term
        elif isinstance(outcome, NotLeader):
            call = replace(call, outcome=Outcome.NOT_APPLIED)
        self._calls[position] = call


class CorrectionRun(DeadlineRun):
    """Any number of clocks go back and return, in outages and while a leader serves. None is ever ahead."""

    def __init__(self, seed: int) -> None:
        super().__init__(seed)
        self._has_jumps = True
        self._behind = self._rng.choice([600, 3600, 400 * 86400])
        self._cluster.set(b"shows the cluster the right time", 1)

    def _have_fault(self) -> None:
        if self._rng.random() < 0.25:
            self._set_clocks([*self._cluster.members])
        else:
            super()._have_fault()

    def _set_clocks(self, ids: list[int]) -> None:
        self._cluster.wrong_by = dict.fromkeys(self._rng.sample(ids, self._rng.randint(0, len(ids))), -self._behind)
