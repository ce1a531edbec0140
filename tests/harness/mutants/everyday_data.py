"""Mutants of what the state machine does for counters, locks and transactions."""

from tests.harness.mutants.mutant import Mutant, Patch, one_change

_REQUESTS = "core/state/etcd/requests.py"
_TEST_DATA = ("tests/modules/client/keys/test_everyday_data.py",)

_QUEUES, _LOCKS = "core/state/coordination/queues.py", "core/state/coordination/locks.py"
_JOB_INDEX = "core/state/coordination/job_index.py"
_TEST_WORKERS = ("tests/modules/core/state/coordination",)
_EFFECTS = "core/state/effects.py"
_GUARDS = "core/state/coordination/guards.py"
_TEST_GUARDS = "tests/modules/core/state/coordination/test_guards.py"


def _simulated(name: str, module: str, place: str, old: str, new: str) -> Mutant:
    return Mutant(f"everyday: {name}", (Patch(module, place, old, new),), seeds=(12, 28, 44, 60))


def _of_queues(name: str, place: str, old: str, new: str, module: str = _QUEUES) -> Mutant:
    return Mutant(
        f"queues: {name}", (Patch(module, place, old, new),), ("tests/modules/core/state/coordination/test_queues.py",)
    )


EVERYDAY_DATA = [
    _of_queues("the lowest priority comes first", "JobIndex.most_urgent", "max(", "min(", _JOB_INDEX),
    _of_queues(
        "a job inherits the priority of a deleted one",
        *("JobIndex.priority", " or mod_revision_of(record) < create_revision_of(job)", "", _JOB_INDEX),
    ),
    _of_queues("priorities count before the upgrade", "_choose", "store.cluster_version >= DEADLINES_VERSION", "True"),
    _of_queues("a finished job leaves its priority", "_delete_job", "name, id, job):", "name, id, job) and None:"),
    _of_queues("an expired job leaves its priority", "_put", "priority, expires", "priority, 0"),
    _of_queues("an expired job is handed out", "_take", "not store.is_overdue(job)", "True"),
    _of_queues("a take deletes any number of expired jobs", "_take", "+= _BYTES_PER_EXPIRED_JOB", "+= 0"),
    _of_queues("a taken job still expires", "_take", "value_of(job), 0,", "value_of(job), lease_of(job),"),
    _of_queues("the priority of a taken job still expires", "_take", "if lease_of(job) and", "if False and"),
    _of_queues("a group ignores priorities", "_choose", "jobs.priority(name, id, job)", "0"),
    _of_queues("a group starves its later queues", "_choose", "(turn - 1) % len(highest)", "0"),
    _of_queues("an ordered group ignores its order", "_choose", "if not turn:", "if False:"),
    _simulated(
        "a worker loop that ends acknowledges its unfinished job",
        *("client/coordination/queues/job_ticket.py", "JobTicket.mark_started"),
        *("self.hold.handle(Event.START)", "self.mark_finished()"),
    ),
    one_change(
        "guards: a former holder still writes",
        *(_GUARDS, "_are_held", "return False", "pass"),
        f"{_TEST_GUARDS}::test_paused_holders_lose_no_deposit",
    ),
    one_change(
        "guards: a lock that ends within a batch still counts",
        *(_GUARDS, "GuardedBatch._allows", " or verdict[0] != count", ""),
        _TEST_GUARDS,
    ),
    _simulated("a lock's block guards no write", "client/guards.py", "Scope.guard_of", "if not tickets:", "if True:"),
    _simulated("a returned job is deleted", _QUEUES, "return_job", "job and op.sets_aside:", "job:"),
    _simulated(
        "a taken job stays free",
        _QUEUES,
        "_take",
        'store.put(name + TAKEN + id, b"", op.lease, store.revision)',
        "pass",
    ),
    _simulated(
        "each waiter gets the lock",
        "core/state/coordination/locks.py",
        "lock",
        "store.tickets.of(op.name)[0][1] == key",
        "True",
    ),
    _simulated(
        "a semaphore has a permit too many", "common/protocol/lock_keys.py", "Claim", "count < self", "count <= self"
    ),
    _simulated("a new counter gets no time to live", _EFFECTS, "_count", "key, value, ttl)", "key, value)"),
    _simulated("a key lives too long", _EFFECTS, "_write", "value, ttl,", "value, ttl and ttl + 5,"),
    _simulated("a key expires early", _EFFECTS, "_write", "value, ttl,", "value, min(ttl, 1),"),
    Mutant(
        "a repeated operation loses its value",
        (
            Patch(
                "core/state/machine.py",
                "StateMachine._apply_in_session",
                "result = recall(self, operation, result)",
                "pass",
            ),
        ),
        _TEST_WORKERS,
    ),
    Mutant(
        "a worker settles a job that another lease holds",
        (Patch("core/state/coordination/holders.py", "if_held", "lease_of(record) == lease and ", ""),),
        _TEST_WORKERS,
    ),
    Mutant(
        "a job with a known id is queued again",
        (Patch(_QUEUES, "_put", "if store.find(key) is not None:", "if False:"),),
        _TEST_WORKERS,
    ),
    Mutant(
        "a reader passes a waiting writer",
        (Patch(_LOCKS, "lock_shared", "name + HOLDERS, op.name + QUEUE)", "name + HOLDERS)"),),
        _TEST_WORKERS,
    ),
    Mutant(
        "a plain write to a queue's key leaves its index stale",
        (
            Patch(
                "core/state/store.py", "Store._settle", "if has_detached or IN_QUEUES", "if has_detached and IN_QUEUES"
            ),
        ),
        _TEST_WORKERS,
    ),
    Mutant(
        "an increment needs no right to read",
        (Patch("common/protocol/operations.py", "", "Needs.READ_WRITE, version=5", "Needs.WRITE, version=5"),),
        _TEST_DATA,
    ),
    Mutant(
        "an increment removes the time to live",
        (Patch(_EFFECTS, "_count", "key, value, lease,", "key, value, 0,"),),
        _TEST_DATA,
    ),
    Mutant(
        "an increment is applied in an entry that earlier members refuse",
        (Patch("core/state/entries.py", "decode_writes", "if _INCREMENT in codes and", "if False and"),),
        ("tests/modules/core/state/test_increments.py",),
    ),
    Mutant(
        "the index of a lock's waiters keeps deleted keys",
        (Patch("core/state/key_index.py", "KeyIndex._update", "order.note(keys)", "order.note(filter(find, keys))"),),
        ("tests/modules/core/state/etcd/test_creation_order.py",),
    ),
    Mutant(
        "a session forgets which operations of a transaction were carried out",
        (Patch(_REQUESTS, "execute_request", "Status.DONE if message.succeeded else Status.NOT_DONE", "Status.DONE"),),
        ("tests/modules/client/keys/test_store.py",),
    ),
    Mutant(
        "a session forgets whether a transaction has changed a key",
        (Patch(_REQUESTS, "execute_request", "CHANGED if store.revision != before else 0", "0"),),
        ("tests/modules/client/keys/test_store.py",),
    ),
]
