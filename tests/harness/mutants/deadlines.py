"""Mutants of deadlines, and of the table of operations: one for each of its guards."""

from tests.harness.mutants.mutant import one_change

_TABLE, _STORE, _CLOCK = "common/protocol/operations.py", "core/state/store.py", "core/state/deadlines/clock.py"
_REPLICA, _KEEPER = "core/replica/replica.py", "core/replica/timekeeper.py"
_GUARDS, _RELEASES = "tests/modules/core/state/test_operation_table.py", "tests/releases/test_operations.py"
_STATE, _TIME = "tests/modules/core/state/test_deadlines.py", "tests/modules/core/replica/test_timekeeper.py"

DEADLINES = [
    one_change(
        "table: a new row claims a released version",
        *(_TABLE, "", "ops.CountInWindow, Returns.NUMBER, Needs.READ_WRITE, version=9"),
        *("ops.CountInWindow, Returns.NUMBER, Needs.READ_WRITE, version=8", _RELEASES),
    ),
    one_change(
        "table: a released row has a new effect before the upgrade",
        *(_STORE, "Store.put_with_ttl", "ttl and self.cluster_version < DEADLINES_VERSION"),
        *("False", _STATE),
    ),
    one_change(
        "table: a row reveals a value without the right to read",
        *(_TABLE, "", "ops.IncrementExisting, Returns.NUMBER, Needs.READ_WRITE"),
        *("ops.IncrementExisting, Returns.NUMBER, Needs.WRITE", _GUARDS),
    ),
    one_change(
        "table: a row writes a key beyond its rights",
        *("common/protocol/signatures.py", "CountInWindow", ', bounds(self.key + b"#count")'),
        *("", _GUARDS),
    ),
    one_change(
        "table: a row names the wrong result",
        *(_TABLE, "", "ops.CountInWindow, Returns.NUMBER"),
        *("ops.CountInWindow, Returns.CONDITION", _GUARDS),
    ),
    one_change(
        "table: a retry gets the key's later value",
        *("core/state/coordination/queues.py", "recall_job", "from_etcd(revision)"),
        *("store.revision", _GUARDS),
    ),
    one_change(
        "table: an empty value counts as missing",
        *("core/state/effects.py", "expire", "if value is None"),
        *("if not value", _GUARDS),
    ),
    one_change(
        "table: a row has no effect",
        *("core/state/operations.py", "", "Code.COUNT_IN_WINDOW: effects.count_in_window,"),
        *("", _GUARDS),
    ),
    one_change(
        "table: a row has no method",
        *("client/async_client.py", "AsyncClient.incr_window", "ops.CountInWindow"),
        *("ops.IncrementWithTtl", _GUARDS),
    ),
    one_change(
        "deadlines: a write finds an overdue key",
        *("core/state/machine.py", "StateMachine._delete_overdue", "self.reap(operation[1])"),
        *("pass", _STATE),
    ),
    one_change(
        "deadlines: a transaction finds an overdue key",
        *("core/state/etcd/requests.py", "execute_request", "_reap_named(store, request)"),
        *("pass", _STATE),
    ),
    one_change(
        "deadlines: the index keeps a copy of the key",
        *(_STORE, "Store._detach", "self._records.stored_key(key)"),
        *("key", _STATE),
    ),
    one_change(
        "deadlines: a read finds an overdue key",
        *(_REPLICA, "Replica._serve", "if not overdue:"),
        *("if True:", _TIME),
    ),
    one_change(
        "deadlines: a read under the lease finds an overdue key",
        *(_REPLICA, "Replica.read_without_lock", "self.machine.has_renewals and"),
        *("False and", _TIME),
    ),
    one_change(
        "deadlines: one clock that is ahead lengthens a gap",
        *(_KEEPER, "Timekeeper._bounds", "[-quorum]"),
        *("[-1]", _TIME),
    ),
    one_change(
        "deadlines: one clock that was behind lengthens a gap",
        *(_KEEPER, "Timekeeper._bounds", "[quorum - 1]"),
        *("[0]", _TIME),
    ),
    one_change(
        "deadlines: a late gap ends newer keys",
        *(_CLOCK, "Clock.lead_ms", " if written_ms <= gap.began_ms"),
        *("", _TIME),
    ),
    one_change(
        "deadlines: a late gap is lost",
        *(_CLOCK, "Clock._count", "if length_ms > TOLERANCE_MS:"),
        *("if False:", _TIME),
    ),
    one_change(
        "deadlines: a corrected clock is an outage",
        *(_CLOCK, "Clock._measure", "correction_ms(self.settings, origin_ms, reading)"),
        *("0", _TIME),
    ),
    one_change(
        "deadlines: an outage from before a correction ends newer keys",
        *("core/state/deadlines/wall_settings.py", "correction_ms", " + min(nearest.uncounted_ms, step_ms)"),
        *("", _TIME),
    ),
    one_change(
        "deadlines: released clock entries have the new effect",
        *("core/state/deadlines/expiry.py", "apply_clock_entry", "store.cluster_version >= CORRECTIONS_VERSION"),
        *("True", "tests/modules/core/state/test_clock.py"),
    ),
]
