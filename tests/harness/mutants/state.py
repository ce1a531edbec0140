"""Mutants of the state machine: sessions, batches, and the limit on the state."""

from tests.harness.mutants.mutant import Mutant, Patch, one_change

_MACHINE = "core/state/machine.py"
_SESSION = "StateMachine._apply_in_session"
_TESTS = "tests/modules/core/state"
_MACHINE_TESTS = "tests/modules/core/state/test_machine.py"
_QUOTAS = "tests/modules/core/state/test_quotas.py"

STATE = [
    # Quotas
    one_change(
        "keys of one revision are evicted in the order in which a member has found them",
        *("core/state/quotas/eviction_order.py", "EvictionOrder.pop", "reverse=True", "key=lambda each: -each[0]"),
        _QUOTAS,
    ),
    one_change(
        "a key that changes before its quota has counted it counts twice",
        *("core/state/quotas/table.py", "Quotas.update", "part_of(key) < quota.uncounted_parts", "False"),
        _QUOTAS,
    ),
    one_change(
        "a job is evicted", "common/protocol/spared_keys.py", "is_spared", "split_key(key)[1]", "False", _QUOTAS
    ),
    # Sessions, and batches that are applied at once
    one_change(
        "a session keeps one result more than its limit",
        *(_MACHINE, _SESSION),
        "elif sequence >= end",
        "elif sequence > end",
        _MACHINE_TESTS,
    ),
    one_change(
        "the state machine keeps one session more than its limit",
        *(_MACHINE, "StateMachine._drop_sessions", "<= limits.max_sessions", "<= limits.max_sessions + 1"),
        _MACHINE_TESTS,
    ),
    one_change(
        "a session expires a moment too early",
        *(_MACHINE, "StateMachine._drop_sessions", "idle_ms <= limits", "idle_ms < limits"),
        _MACHINE_TESTS,
    ),
    one_change(
        "a later leader changes the cluster's id",
        *(_MACHINE, "StateMachine._adopt_settings", "self.cluster_id or settings", "settings"),
        _MACHINE_TESTS,
    ),
    Mutant(
        "a write that was refused for want of space is not remembered",
        (
            Patch(
                _MACHINE,
                _SESSION,
                "session.keep(row, results)",
                "if Result(Status.NO_SPACE) not in results:\n    session.keep(row, results)",
            ),
            Patch(
                _MACHINE,
                _SESSION,
                "session.results[sequence] = result.without_response()",
                "if result.status is not Status.NO_SPACE:\n    session.results[sequence] = result.without_response()",
            ),
        ),
        (_MACHINE_TESTS,),
    ),
    one_change(
        "a session forgets the results of a batch that is applied at once",
        *(_MACHINE, _SESSION, "session.keep(row, results)", "pass"),
        _TESTS,
    ),
    one_change(
        "a session forgets the results of operations that are applied one by one",
        *(_MACHINE, _SESSION, "session.results[sequence] = result.without_response()", "pass"),
        _MACHINE_TESTS,
    ),
    one_change(
        "a batch may exceed the session's highest number by one",
        *(_MACHINE, _SESSION, "row.stop <= end", "row.stop <= end + 1"),
        _MACHINE_TESTS,
    ),
    one_change(
        "a batch may begin one below the lowest pending number",
        *(_MACHINE, _SESSION, "lowest_pending <= row.start", "lowest_pending <= row.start + 1"),
        _MACHINE_TESTS,
    ),
    one_change(
        "a session that a batch closes accepts the rest of the batch",
        *(_MACHINE, _SESSION, "are_new and _CLOSE_SESSION not in codes", "are_new"),
        _MACHINE_TESTS,
    ),
    one_change(
        "a repeated batch counts as new",
        *("core/state/sessions.py", "SessionRecord.has_none_of", "numbers.start >= self.done.stop and", ""),
        _TESTS,
    ),
    one_change(
        "a batch counts as new although some of its operations were applied one by one",
        *("core/state/sessions.py", "SessionRecord.has_none_of", "self.results.keys().isdisjoint(numbers)", "True"),
        _TESTS,
    ),
    one_change(
        "numbers with a gap between them count as consecutive",
        *("core/state/sessions.py", "consecutive_numbers", "numbers == [*row]", "numbers[-1:] == [*row][-1:]"),
        _MACHINE_TESTS,
    ),
    one_change(
        "a batch counts as done if one of its operations is",
        *("core/state/sessions.py", "SessionRecord.keep", "results != [DONE] * len(results)", "DONE not in results"),
        _MACHINE_TESTS,
    ),
    one_change(
        "numbers in a gap count as completed",
        *("core/state/sessions.py", "SessionRecord.keep", "numbers.start == self.done.stop", "self.done"),
        "tests/modules/core/state/test_sessions.py",
    ),
    one_change(
        "a session loses the results before a gap in the numbers",
        *(
            "core/state/sessions.py",
            "SessionRecord.keep",
            "self.results.update(dict.fromkeys(self.done, DONE))",
            "pass",
        ),
        _MACHINE_TESTS,
    ),
    one_change(
        "a session keeps the results of consecutive numbers for ever",
        *("core/state/sessions.py", "SessionRecord.forget_below", "if self.done.start < lowest_pending:", "if False:"),
        _MACHINE_TESTS,
    ),
    one_change(
        "a snapshot does not contain the results of consecutive numbers",
        *("core/state/snapshot_format.py", "_encode_sessions", "session.all_results()", "session.results"),
        _TESTS,
    ),
    one_change(
        "a batch opens no session if it begins with another operation",
        *(
            _MACHINE,
            "StateMachine._apply_operations",
            "if _OPEN_SESSION not in codes:",
            "if codes[0] != _OPEN_SESSION:",
        ),
        _MACHINE_TESTS,
    ),
    one_change(
        "a batch with an unknown operation is accepted",
        *("common/protocol/operations.py", "_decode_headers", "if unknown:", "if len(unknown) > 1:"),
        "tests/modules/common/protocol/test_operations.py",
    ),
    # Keys, and the limit on the state
    one_change(
        "a compare-and-set writes although the value differs",
        *("core/state/effects.py", "compare_and_set", "== op.expected", "is not None"),
        _MACHINE_TESTS,
    ),
    one_change(
        "a write that changes nothing takes a revision",
        *("core/state/effects.py", "delete", "return NOT_DONE"),
        "store.revision += 1\nreturn NOT_DONE",
        "tests/modules/core/state/guards/test_effects.py",
    ),
    one_change(
        "the limit on the state is one byte too high",
        *("core/state/store.py", "Store.set_all", "growth > limit", "growth > limit + (old is None)"),
        "tests/modules/core/state/guards/test_effects.py",
    ),
    one_change(
        "the limit on the state is one byte too high for an existing key",
        *("core/state/store.py", "Store.set_all", "growth > limit", "growth > limit + (old is not None)"),
        "tests/modules/core/state/test_store.py",
    ),
    one_change(
        "a member reports one byte of space too many",
        *("core/state/quotas/admission.py", "admit", "missing <= 0", "missing <= 1"),
        _TESTS,
    ),
    one_change(
        "a write that makes a value smaller is refused at the limit on the state",
        *("core/state/store.py", "Store.set_all", "growth > 0 and ", ""),
        _MACHINE_TESTS,
    ),
    one_change(
        "only the last write of a batch counts towards the limit on the state",
        *("core/state/store.py", "Store.set_all", "state_bytes += growth", "pass"),
        _TESTS,
    ),
    one_change(
        "a deleted key still counts towards the limit on the state",
        *("core/state/store.py", "Store.delete", "self.state_bytes -= size_of(key, old)", "pass"),
        _MACHINE_TESTS,
    ),
    one_change(
        "the size of the state is 0 after a snapshot is restored",
        *("core/state/store.py", "Store.restore_keys", "self.state_bytes = state_bytes", "self.state_bytes = 0"),
        _TESTS,
    ),
    one_change(
        "a member invents a limit on the state that the leader has not set",
        *("core/state/store.py", "Store._limit", "self.max_state_bytes or _NO_LIMIT", "2 << 30"),
        _MACHINE_TESTS,
    ),
]
