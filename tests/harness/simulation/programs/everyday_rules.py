"""Compares what programs believe of jobs, permits, counters and times to live with the committed state."""

import math
from collections import Counter
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from typing import Any

from raftkv.client.coordination.holds.holding import AsyncHolding
from raftkv.client.coordination.queues.jobs import AsyncJob
from raftkv.common.protocol.lock_keys import HOLDERS, key_of
from raftkv.common.protocol.queue_keys import CRASH_MARKERS, FAILED, JOBS, PRIORITY, TAKEN, split_key
from raftkv.core.raft.types import Entry
from raftkv.core.state.record import ttl_of
from tests.harness.simulation.etcd.committed import REWRITTEN, CommittedChanges, State
from tests.harness.simulation.etcd.service import LOOK_S
from tests.harness.simulation.plan import BATCHING_FROM, Plan
from tests.harness.simulation.programs.process import Process
from tests.harness.simulation.programs.rules import places_in, token_of
from tests.harness.simulation.programs.surroundings import inside
from tests.harness.simulation.world import Violation, World
from tests.support.machines import Record

QUEUES, MAX_ATTEMPTS = (REWRITTEN + b"queue", REWRITTEN + b"other-queue"), 4
UNSERVED = REWRITTEN + b"unserved"
"""A queue without workers. In the others, hardly any job waits until it expires."""
SEMAPHORE, PERMITS = REWRITTEN + b"semaphore", 2
COUNTER, PROLONGED, EXPIRING = REWRITTEN + b"counter", REWRITTEN + b"prolonged", b"expiring/"
"""Keys that always have a time to live. The values under EXPIRING begin with it, and with the time of the call."""
_ROUNDING_S = 0.001
_USUALLY_LATE_S, _GRACE_S = 1.0, 1.0
"""As docs/programming/locks.md says under "How long a lease lasts"."""


@dataclass
class _Life:
    """Of a key's lease."""

    ttl: int
    served: float = 0.0
    """For how long the cluster has committed entries since, less what changes of the leader may lose."""


class EverydayRules:
    def __init__(self, world: World, committed: CommittedChanges, plan: Plan) -> None:
        self.acknowledging: set[tuple[bytes, int]] = set()
        """The id and the token of each job whose worker has called `ack`, or whose handler has returned."""
        self.has_prefetch = plan.seed >= BATCHING_FROM
        self.cancelling: set[bytes] = set()
        self.expiries: dict[bytes, tuple[int, float]] = {}
        """The id of each job that expires -> after how many seconds, and the time of the call."""
        self.increments = Counter[str]()
        """How many are "possible", "confirmed" and "applied"."""
        self._world, self._committed, self._plan = world, committed, plan
        self._held: dict[AsyncHolding, tuple[Process, bytes]] = {}
        self._created: set[bytes] = set()
        self._refused: set[bytes] = set()
        self._tokens: set[int] = set()
        self._lives: dict[int, _Life] = {}
        self._term, self._committed_at, self._steady_since = 0, 0.0, 0.0
        committed.at_change.append(self._check)
        committed.at_entry.append(self._check_lives)

    @property
    def left(self) -> list[str]:
        """What has to disappear by the end. A crash marker may outlive its job, and expires only after days."""
        keys = [key for key in self._committed.states[-1] if CRASH_MARKERS not in key]
        return [key.decode() for key in keys if key.startswith((REWRITTEN, EXPIRING)) and FAILED not in key]

    # ---- what programs are told --------------------------------------------------------------------------------------

    def put(self, id: bytes, is_applied: bool) -> None:
        if is_applied != (id in self._created):
            raise Violation(f"job {id.decode()} is {'lost' if is_applied else 'put, though its put was refused'}")
        if not is_applied:
            self._refused.add(id)

    def taken(self, job: AsyncJob[Any], rivals: tuple[bytes, ...]) -> None:
        """No job of the queues `rivals` may have had a higher priority."""
        queue, id, token = job.queue, job.id.encode(), job.token
        if token in self._tokens:
            raise Violation(f"job {job.id} is given to two workers with the token {token}")
        self._tokens.add(token)
        free = _free_jobs(before := self._committed.states[token - 2], queue)
        if free[:1] != [id]:
            raise Violation(f"job {job.id} is taken at revision {token}, and the free ones were {free}")
        for rival in rivals:
            if any(_priority(before, rival, each) > _priority(before, queue, id) for each in _free_jobs(before, rival)):
                raise Violation(f"job {job.id} is taken before one of {rival.decode()} with a higher priority")
        record = self._committed.states[token - 1][queue + JOBS + id]
        if (job.value, job.attempts) != (record.value, record.version - 1) or job.attempts > MAX_ATTEMPTS:
            raise Violation(f"job {job.id} is taken with {job.value!r} in attempt {job.attempts}, and it is {record}")

    def removed(self, id: bytes) -> None:
        if any(queue + JOBS + id in self._committed.states[-1] for queue in QUEUES):
            raise Violation(f"job {id.decode()} is acknowledged or cancelled, and still in the queue")

    def incremented(self) -> None:
        self.increments["confirmed"] += 1
        if self.increments["confirmed"] > self.increments["applied"]:
            raise Violation(f"an increment is lost: {dict(self.increments)}")

    @contextmanager
    def holding(self, process: Process, held: AsyncHolding) -> Iterator[None]:
        """In this block the process relies on a job or a permit."""
        is_job = isinstance(held, AsyncJob)
        key = held.queue + TAKEN + held.id.encode() if is_job else key_of(SEMAPHORE + HOLDERS, held.holder().lease.id)
        self._held[held] = process, key
        try:
            self._check_beliefs()
            yield
        finally:
            del self._held[held]

    # ---- at each change of the state ---------------------------------------------------------------------------------

    def _check(self) -> None:
        before, state = self._committed.states[-2:]
        for key, record in self._committed.changes[-1].items():
            queue, part, id = split_key(key)
            if queue in (*QUEUES, UNSERVED) and part == JOBS:
                self._check_job(queue, id, before, state)
            elif key.startswith((COUNTER, PROLONGED, EXPIRING)):
                self._check_timed(key, before.get(key), record)
        if len(holders := places_in(state, SEMAPHORE + HOLDERS)) > PERMITS:
            raise Violation(f"a semaphore of {PERMITS} has {len(holders)} holders")
        self._check_beliefs()

    def _check_job(self, queue: bytes, id: bytes, before: State, state: State) -> None:
        old, new, holder = before.get(queue + JOBS + id), state.get(queue + JOBS + id), before.get(queue + TAKEN + id)
        if old is None:
            if id in self._created or id in self._refused:
                raise Violation(f"job {id.decode()} is put twice, or after its put was refused")
            self._created.add(id)
        elif new is None:
            is_set_aside = queue + FAILED + id in state and old.version > MAX_ATTEMPTS
            is_acknowledged = holder is not None and (id, token_of(holder)) in self.acknowledging
            ttl, asked_at = self.expiries.get(id, (math.inf, 0.0))
            age = (self._world.now - asked_at) * max(1.0, *self._plan.clock_rates.values())
            if old.lease and age >= ttl - _ROUNDING_S:
                self._world.count("jobs and times to live", "jobs expired")
            elif not (is_set_aside or is_acknowledged or id in self.cancelling):
                raise Violation(f"job {id.decode()} is lost: its holder has not acknowledged it")
        elif new.version > old.version and holder is not None:
            raise Violation(f"job {id.decode()} is taken while it is held or delayed")
        elif new.lease or ((priority := state.get(queue + PRIORITY + id)) and priority.lease):
            raise Violation(f"job {id.decode()} is taken, and still expires")

    def _check_timed(self, key: bytes, old: Record | None, new: Record | None) -> None:
        if new is None:
            if old is not None and key.startswith(EXPIRING):
                ttl, asked_at = map(float, old.value.split()[:2])
                if (age := self._world.now - asked_at) * max(1.0, *self._plan.clock_rates.values()) < ttl - _ROUNDING_S:
                    raise Violation(f"{key.decode()} with a time to live of {ttl:g} s is deleted after {age:.3f} s")
            return
        if not new.lease:
            raise Violation(f"{key.decode()} is left without a time to live")
        ttl = int(new.value.split()[0]) if key.startswith(EXPIRING) else ttl_of(self._committed.find(key))
        self._lives.setdefault(new.lease, _Life(ttl))
        if key == COUNTER:
            self.increments["applied"] += 1
            if self.increments["applied"] > self.increments["possible"]:
                raise Violation(f"an increment counts twice: {dict(self.increments)}")
            if (int(new.value), new.lease) != ((int(old.value) + 1, old.lease) if old else (1, new.lease)):
                raise Violation(f"an increment makes {new} of {old}")

    def _check_beliefs(self) -> None:
        for held, (process, key) in self._held.items() if not self._plan.drift_violated else ():
            with inside(process):
                token = held.token if held.is_held() else 0
            record = self._committed.states[-1].get(key)
            if token and (record is None or token_of(record) != token):
                raise Violation(f"{process.name} believes that it holds {key.decode()} by token {token}: {record}")

    def _check_lives(self, entry: Entry) -> None:
        """A leader commits an entry at each look at its leases. After a longer gap it has stalled, or there was none.
        A revocation takes two commits, for which this allows two steps each."""
        now = self._world.now
        gap, self._committed_at = now - self._committed_at, now
        if entry.term != self._term or gap > 1.5 * LOOK_S:
            gap, self._term, self._steady_since = -LOOK_S, entry.term, now
        late = _USUALLY_LATE_S + 4 * self._plan.step
        self._lives = {id: life for id, life in self._lives.items() if self._committed.leases.is_in_use(id)}
        for id, life in self._lives.items():
            life.served += gap * min(1.0, *self._plan.clock_rates.values())
            if life.served > life.ttl + late and now > self._steady_since + _GRACE_S + late:
                keys = sorted(self._committed.leases.keys_of(id))
                raise Violation(f"{keys} with a time to live of {life.ttl} s is there after {life.served:.1f} s")


def _priority(state: State, queue: bytes, id: bytes) -> int:
    return int(record.value) if (record := state.get(queue + PRIORITY + id)) else 0


def _free_jobs(state: State, queue: bytes) -> list[bytes]:
    """Their ids, in the order in which they have to be taken."""
    jobs = {key.removeprefix(queue + JOBS): job for key, job in state.items() if key.startswith(queue + JOBS)}
    free = [id for id in jobs if queue + TAKEN + id not in state]
    return sorted(free, key=lambda id: (-_priority(state, queue, id), jobs[id].create_revision))
