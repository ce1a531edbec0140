"""Lets clients wait at the leader for a lock or a job. Waiting adds no log entry, and a change wakes one waiter.

The waiter for a lock has a ticket in the state. The leader wakes it when that ticket holds the lock.

The workers of a queue wait in turn. For each free job, the first worker is told to take the job, and the job counts as
*offered* until a job is taken. The worker itself proposes the operation that takes the job, in its session. If the
leader proposed it, a worker that has died or given up would get the job, and block it until its lease expires. An offer
that is not accepted soon goes to two more workers, so that many dead workers delay a job little more than a single one.

A worker that serves a prefix registers once for that prefix, and gets an offer only if no worker waits for the queue by
name. A job that a limit holds back is not offered. A rate limit frees a job without any log entry, so a timer is set
for that moment.
"""

import math
import time
from collections import Counter, OrderedDict, deque
from collections.abc import Callable
from dataclasses import dataclass, field
from typing import Final

from raftkv.common.protocol.lock_keys import HOLDERS, QUEUE, key_of, name_of
from raftkv.common.protocol.operations import TRY_NOW
from raftkv.common.protocol.queue_keys import split_names
from raftkv.common.protocol.revisions import to_etcd
from raftkv.core.state.coordination.locks import next_holder
from raftkv.core.state.machine import StateMachine
from raftkv.core.state.record import create_revision_of, lease_of
from raftkv.server.services.coordination.refill_timer import RefillTimer
from raftkv.server.services.requests.proposer import Proposer

_OFFER_S: Final = 0.25
"""How long an offered job is kept for its worker. A worker that takes longer to respond may find the job taken, and
waits again."""


@dataclass(eq=False, slots=True)
class Waiter:
    name: bytes
    """The name of a lock or a queue, or the names of several queues (`join_names`)."""
    lease: int
    """The lease of the waiter's ticket, or 0 if the waiter wants a job."""
    is_shared: bool
    wake: Callable[[int], None]
    """Called once, unless the waiter is removed first, with the revision of a `Wakeup` (raft.proto). Must not block."""
    is_prefix: bool = False
    """Whether the waiter for a job serves all queues whose names begin with `name`."""

    @property
    def queues(self) -> list[bytes]:
        return [*dict.fromkeys(split_names(self.name))]

    @property
    def ticket(self) -> bytes:
        return key_of(self.name + QUEUE if self.is_shared else self.name, self.lease)


@dataclass(slots=True)
class _Workers:
    waiters: OrderedDict[Waiter, None] = field(default_factory=OrderedDict)
    offers: deque[float] = field(default_factory=deque)
    """When each offer expires."""
    missed: int = 0
    """How many offers have expired since a job was last taken."""


class _PrefixWaiters:
    """The workers that wait for any queue under a prefix."""

    def __init__(self) -> None:
        self.by_prefix: dict[bytes, OrderedDict[Waiter, None]] = {}
        self._lengths: Counter[int] = Counter()
        """How many prefixes have each length. There are few lengths, even if each tenant has its own prefix."""

    def add(self, waiter: Waiter) -> None:
        if waiter.name not in self.by_prefix:
            self.by_prefix[waiter.name] = OrderedDict()
            self._lengths[len(waiter.name)] += 1
        self.by_prefix[waiter.name][waiter] = None

    def remove(self, waiter: Waiter) -> None:
        waiters = self.by_prefix[waiter.name]
        del waiters[waiter]
        if not waiters:
            del self.by_prefix[waiter.name]
            self._lengths -= Counter([len(waiter.name)])

    def first_for(self, name: bytes) -> Waiter | None:
        """Return the first worker that serves this queue, if there is one."""
        for length in self._lengths:
            if waiters := self.by_prefix.get(name[:length]):
                return next(iter(waiters))
        return None


class _LogClock:
    """Estimates a lower bound of the leader's current log time. Within a term, log time advances with the monotonic
    clock.
    """

    def __init__(self) -> None:
        self._term = 0
        self._ahead_ms = -math.inf
        """The log time minus the monotonic time. Each known log time is a little old, so the highest difference is the
        most accurate.
        """

    def now_ms(self, term: int, known_ms: int) -> int:
        monotonic_ms = 1000 * time.monotonic()
        if term != self._term:
            self._term = term
            self._ahead_ms = -math.inf
        self._ahead_ms = max(self._ahead_ms, known_ms - monotonic_ms)
        return max(known_ms, int(monotonic_ms + self._ahead_ms))


class Waits:
    """The clients that wait for locks and jobs. Only the thread that holds the replica's lock may call the methods,
    except for `tick` and `offer_throttled`."""

    def __init__(self, proposer: Proposer) -> None:
        self._proposer = proposer
        self._term = 0
        """The term in which the waits have begun."""
        self._of_tickets: dict[bytes, list[Waiter]] = {}
        """The key of a ticket -> its waiters. A client that has opened a new stream waits twice until the old one
        ends."""
        self._of_queues: dict[bytes, _Workers] = {}
        self._of_prefixes = _PrefixWaiters()
        self._with_offers: dict[bytes, None] = {}
        """The queues that may have offers."""
        self._clock = _LogClock()
        self.timer = RefillTimer()
        """Says when to call `offer_throttled`."""

    def ask(self, machine: StateMachine, waiter: Waiter, takes_turns: bool = True) -> int:
        """Return the value with which `waiter.wake` would be called now; 0 if the client has to wait. Without
        `takes_turns`, a worker is also told to take a job that is offered to another worker."""
        if waiter.lease:
            return _ask_for_lock(machine, waiter)
        self.follow(machine)
        time_ms = self._time_ms(machine)
        names = machine.jobs.ready_queues(waiter.name, b"", time_ms) if waiter.is_prefix else waiter.queues
        for name in names:
            workers = self._of_queues.get(name) if takes_turns else None
            if machine.jobs.takeable(name, time_ms) > (0 if workers is None else len(workers.offers)):
                if workers is not None:
                    workers.offers.append(time.monotonic() + _OFFER_S)
                    self._with_offers[name] = None
                return TRY_NOW
        return 0

    def add(self, machine: StateMachine, waiter: Waiter) -> None:
        """Register a waiter. `ask` must just have returned 0 for it."""
        if self._term != self._proposer.host.term:
            self._wake_all()
            self._term = self._proposer.host.term
        if waiter.lease:
            machine.tickets.changed = machine.tickets.changed or []
            self._of_tickets.setdefault(waiter.ticket, []).append(waiter)
            return
        machine.jobs.changed = machine.jobs.changed or {}
        if waiter.is_prefix:
            self._of_prefixes.add(waiter)
        else:
            for name in waiter.queues:
                self._of_queues.setdefault(name, _Workers()).waiters[waiter] = None
        if machine.jobs.limits.buckets:
            self._set_timer(machine)

    def remove(self, waiter: Waiter) -> None:
        if waiter.lease:
            waiters = self._of_tickets[key := waiter.ticket]
            waiters.remove(waiter)
            if not waiters:
                del self._of_tickets[key]
        elif waiter.is_prefix:
            self._of_prefixes.remove(waiter)
        else:
            for name in waiter.queues:
                workers = self._of_queues[name]
                del workers.waiters[waiter]
                if not (workers.waiters or workers.offers):
                    del self._of_queues[name]

    def follow(self, machine: StateMachine) -> None:
        """Wake the waiters that can proceed because of the changes since the last call."""
        if keys := machine.tickets.changed:
            machine.tickets.changed = [] if self._of_tickets else None
            for key in keys:
                self._check_ticket(machine, key)
                name = name_of(key)
                for each in (name, name.removesuffix(HOLDERS) + QUEUE) if name.endswith(HOLDERS) else (name,):
                    for _, first in machine.tickets.of(each)[:1]:
                        self._check_ticket(machine, first)
        if machine.jobs.limits.buckets and machine.jobs.changed is not None:
            machine.jobs.release_throttled(self._time_ms(machine))
            self._set_timer(machine)
        if names := machine.jobs.changed:
            machine.jobs.changed = {} if self._of_queues or self._of_prefixes.by_prefix else None
            for name, taken in names.items():
                self._offer(machine, name, taken)

    def offer_throttled(self) -> None:
        """Offer the jobs that their queues' rates allow by now. Safe from any thread."""
        self._proposer.run_locked(self.follow)

    def _set_timer(self, machine: StateMachine) -> None:
        if (refill_ms := machine.jobs.limits.next_refill_ms) is not None and self._leads:
            self.timer.set(time.monotonic() + max(refill_ms - self._time_ms(machine), 1) / 1000)

    def _time_ms(self, machine: StateMachine) -> int:
        """The log time that a take would have if it were proposed now. Only rates depend on it."""
        if not machine.jobs.limits.buckets:
            return machine.time_ms
        status = self._proposer.host.status()
        if not status.serving or not status.log_time_ms:  # the log time is not advancing, or another member sets it
            return machine.time_ms
        return self._clock.now_ms(status.term, max(machine.time_ms, status.log_time_ms))

    @property
    def has_work(self) -> bool:
        """Whether an offer may expire."""
        return bool(self._with_offers)

    def tick(self) -> None:
        """Expire the offers that were not accepted, and wake all waiters if this member no longer leads. Safe from any
        thread."""
        has_waiters = self._of_tickets or self._of_queues or self._of_prefixes.by_prefix
        if self._with_offers or (has_waiters and not self._leads):
            self._proposer.run_locked(self._expire)

    @property
    def _leads(self) -> bool:
        return self._proposer.host.is_leader and self._proposer.host.term == self._term

    def _check_ticket(self, machine: StateMachine, key: bytes) -> None:
        for waiter in [*self._of_tickets.get(key, ())]:
            if revision := _ask_for_lock(machine, waiter):
                self.remove(waiter)
                waiter.wake(revision)

    def _offer(self, machine: StateMachine, name: bytes, taken: int = 0) -> None:
        """Offer the free jobs of a queue to its waiters. `taken` is the number of jobs taken since the last call."""
        if (workers := self._of_queues.get(name)) is None:
            if not self._of_prefixes.by_prefix or self._of_prefixes.first_for(name) is None:
                return
            workers = self._of_queues[name] = _Workers()
        free = machine.jobs.takeable(name, self._time_ms(machine))
        offers = workers.offers
        if taken or not free:
            workers.missed = 0
            for _ in range(min(taken, len(offers)) if free else len(offers)):
                offers.popleft()
        while len(offers) < free + workers.missed:
            first = next(iter(workers.waiters)) if workers.waiters else self._of_prefixes.first_for(name)
            if first is None:
                break
            offers.append(time.monotonic() + _OFFER_S)
            self._with_offers[name] = None
            self.remove(first)
            first.wake(TRY_NOW)
        if not (workers.waiters or offers):
            del self._of_queues[name]

    def _expire(self, machine: StateMachine) -> None:
        if not self._leads:
            self._wake_all()
        now = time.monotonic()
        names, self._with_offers = self._with_offers, {}
        for name in names:
            if workers := self._of_queues.get(name):
                while workers.offers and workers.offers[0] <= now:
                    workers.offers.popleft()
                    workers.missed += 1
                self._offer(machine, name)
                if workers.offers:
                    self._with_offers[name] = None

    def _wake_all(self) -> None:
        """Wake all waiters without a result, so that the clients ask again, and find the new leader."""
        groups = [*self._of_tickets.values(), *(workers.waiters for workers in self._of_queues.values())]
        groups += self._of_prefixes.by_prefix.values()
        self._of_tickets = {}
        self._of_queues = {}
        self._of_prefixes = _PrefixWaiters()
        for waiter in dict.fromkeys(waiter for waiters in groups for waiter in waiters):
            waiter.wake(0)


def _ask_for_lock(machine: StateMachine, waiter: Waiter) -> int:
    """Return the revision at which the waiter's key was created if it holds the lock, 0 if it has to wait, or TRY_NOW.

    TRY_NOW has two causes. A client whose ticket is gone has to write another one. And if the holder of a shared lock
    has ended without an operation that admits the next holder, the first waiter has to send that operation."""
    key = waiter.ticket
    if waiter.is_shared:
        holder = machine.find(key_of(waiter.name + HOLDERS, waiter.lease))
        if holder is not None and lease_of(holder) == waiter.lease:
            return to_etcd(create_revision_of(holder))
    record = machine.find(key)
    if record is None or lease_of(record) != waiter.lease:
        return TRY_NOW
    if machine.tickets.of(name_of(key))[0][1] != key:
        return 0
    if waiter.is_shared:
        return 0 if next_holder(machine, waiter.name) is None else TRY_NOW
    return to_etcd(create_revision_of(record))
