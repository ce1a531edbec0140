"""Mutants of the client's leases and locks: at most one holds a lock, and who loses it learns that in time."""

from __future__ import annotations

from tests.mutants.mutant import Mutant, Patch

_LEASES = "client/coordination/leases.py"
_CLOCK = "client/clock.py"
_WAIT_QUEUE = "client/coordination/wait_queue.py"
_CHANGE = "client/watches/change.py"
_ELECTIONS = "client/coordination/elections.py"
_SEMAPHORES = "client/coordination/semaphores.py"
_HOLDING = "client/coordination/holding.py"
_TEST_LEASES = ("tests/client/coordination/test_leases.py",)
_TEST_LOCKS = ("tests/client/coordination/test_locks.py",)

LOCKS = [
    Mutant(
        "a client measures a renewed lease from the answer, not the request",
        (Patch(_LEASES, "LeaseRenewer._renew", "lease.extend(ttl, sent)", "lease.extend(ttl, now())"),),
        _TEST_LEASES,
    ),
    Mutant(
        "a client measures a new lease from the answer, not the request",
        (
            Patch(
                _LEASES,
                "LeaseRenewer.grant",
                "lease.begin(granted.ID, granted.TTL, sent)",
                "lease.begin(granted.ID, granted.TTL, now())",
            ),
        ),
        _TEST_LEASES,
    ),
    Mutant(
        "a late answer revives an expired lease",
        (Patch(_LEASES, "AsyncLease.extend", "if self.is_alive:", "if self._is_kept:"),),
        _TEST_LEASES,
    ),
    Mutant(
        "a client's clock stops while the machine is suspended",
        (Patch(_CLOCK, "now", "return", "return time.monotonic()\nreturn"),),
        _TEST_LEASES,
    ),
    Mutant(
        "a lock counts as held after its lease has expired, until a timer runs",
        (Patch(_LEASES, "AsyncLease.is_alive", "self._is_kept and now() < self._until", "self._is_kept"),),
        ("tests/client/coordination/test_lock_holders.py", *_TEST_LOCKS),
    ),
    Mutant(
        "a waiter takes the lock when the one before it gives up",
        (Patch(_WAIT_QUEUE, "Ticket.reach_front", "while not is_alone:", "if not is_alone:"),),
        _TEST_LOCKS,
    ),
    Mutant(
        "a waiter whose key was deleted gets the lock",
        (Patch(_WAIT_QUEUE, "Ticket.reach_front", "if not tickets or tickets[0].key != self.key:", "if False:"),),
        _TEST_LOCKS,
    ),
    Mutant(
        "all keys below a lock's name count as waiters",
        (Patch(_WAIT_QUEUE, "WaitQueues.tickets", "if item.lease and item.key == key_of(name, item.lease)", ""),),
        _TEST_LOCKS,
    ),
    Mutant(
        "a key without a lease counts as a waiter",
        (Patch(_WAIT_QUEUE, "WaitQueues.tickets", "if item.lease and item.key", "if item.key"),),
        _TEST_LOCKS,
    ),
    Mutant(
        "a holder is not told that its key was deleted",
        (Patch(_HOLDING, "AsyncHolding._hold", "ticket.guard()", "pass"),),
        _TEST_LOCKS,
    ),
    Mutant(
        "a lock is reported as taken although the cluster has not answered",
        (Patch(_HOLDING, "AsyncHolding._within", "raise self._no_answer(max(timeout, _ANSWER_S))", "pass"),),
        ("tests/client/coordination/test_locks_and_failures.py",),
    ),
    Mutant(
        "a former holder's write is applied",
        (Patch(_WAIT_QUEUE, "Ticket.transact", "compare=[self.compare()], ", ""),),
        _TEST_LOCKS,
    ),
    Mutant(
        "a waiter that gives up stays in the queue",
        (Patch(_HOLDING, "AsyncHolding._withdraw", "self._renewer.drop(ticket.lease)", "None"),),
        _TEST_LOCKS,
    ),
    Mutant(
        "the index of a lock's waiters keeps deleted keys",
        (Patch("state/key_index.py", "KeyIndex._update", "order.note(keys)", "order.note(filter(find, keys))"),),
        ("tests/state/etcd/test_creation_order.py",),
    ),
    Mutant(
        "a released lock's key is not deleted before its lease is used again",
        (Patch(_WAIT_QUEUE, "Ticket.leave", "lambda: self.transact(deletion)", "lambda: self.transact()"),),
        _TEST_LOCKS,
    ),
    Mutant(
        "a client ignores that its clock may be slow",
        (Patch(_LEASES, "_end_of", "sent + ttl * (1 - _DRIFT) - _NOTICE_S", "sent + ttl"),),
        _TEST_LEASES,
    ),
    Mutant(
        "a client does not renew its leases",
        (Patch(_LEASES, "LeaseRenewer._run", "self.start(self._renew(lease))", "pass"),),
        _TEST_LEASES,
    ),
    Mutant(
        "a client renews the lease of a released lock for ever",
        (Patch(_LEASES, "LeaseRenewer._run", "lease.idle_since < time - _IDLE_S", "False"),),
        seeds=(12,),
    ),
    Mutant(
        "a waiter watches its own key, not that of the one before it",
        (Patch(_WAIT_QUEUE, "Ticket.reach_front", "tickets[1].key", "tickets[0].key"),),
        _TEST_LOCKS,
        seeds=(12,),
    ),
    Mutant(
        "a waiter misses a release between its read and its watch",
        (Patch(_CHANGE, "next_change", "revision + 1", "revision + 2"),),
        _TEST_LOCKS,
        seeds=(12,),
    ),
    Mutant(
        "a fencing token is the lease's id, which does not grow",
        (Patch(_HOLDING, "AsyncHolding.token", "self.holder().revision", "self.holder().lease.id"),),
        _TEST_LOCKS,
        seeds=(12,),
    ),
    Mutant(
        "an observer is not told of what a leader proclaims",
        (Patch(_ELECTIONS, "AsyncElection.observe", "revision, end)", "revision, end, only_deletions=True)"),),
        ("tests/client/coordination/test_elections.py::test_observer_sees_each_leader",),
    ),
    Mutant(
        "a semaphore admits one more than it has permits",
        (Patch(_SEMAPHORES, "is_below", "len(holders) < permits", "len(holders) <= permits"),),
        ("tests/client/coordination/test_semaphores.py",),
    ),
    Mutant(
        "a writer gets the lock while readers hold it",
        (Patch(_SEMAPHORES, "is_free", "not holders", "has_no_writer(holders)"),),
        _TEST_LOCKS,
    ),
    Mutant(
        "a reentrant lock stays with its first owner after a release",
        (Patch(_HOLDING, "AsyncHolding._hold", "= ticket, owner", "= ticket, self._owner or owner"),),
        _TEST_LOCKS,
    ),
    Mutant(
        "a forked process believes that it holds its parent's locks",
        (Patch(_CLOCK, "_jump", "_ahead += _LONG_S", "_ahead += 0"),),
        ("tests/client/coordination/test_lock_holders.py::test_forked_process_does_not_hold_the_lock",),
    ),
    Mutant(
        "a lock goes on with a lease that the cluster has ended",
        (Patch(_WAIT_QUEUE, "Ticket._enter", 'refusal.code != "NOT_FOUND"', "True"),),
        _TEST_LOCKS,
    ),
    Mutant(
        "a lease is not revoked if the task that requests it is cancelled",
        (Patch(_LEASES, "LeaseRenewer._return", "self.start(self._revoke(granting.result().ID))", "pass"),),
        _TEST_LEASES,
    ),
]
