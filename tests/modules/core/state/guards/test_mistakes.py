"""The guards accept the operations of examples.py, and say what to do about each mistake in them."""

import re
import sys
from dataclasses import replace
from pathlib import Path
from types import ModuleType

import pytest

from raftkv.common.protocol import operations as table
from raftkv.common.protocol.layout import Layout
from raftkv.common.protocol.operations import OPERATIONS, Code, Operation, Returns, Status
from raftkv.common.protocol.versions import STATE_VERSION
from raftkv.core.state import operations as machine_table
from tests.modules.core.state import test_operation_table as parts
from tests.modules.core.state.coordination import test_rows as rows
from tests.modules.core.state.guards import checks, examples, samples
from tests.modules.core.state.guards.samples import Sample, stored
from tests.support.long_tests import slow_test

pytestmark = slow_test

CODE = Code.PUT_WITH_TTL
"""The example takes the place of this row, since an enum takes no new member."""
_OPERATION = Operation(CODE, b"n", b"m")
SAMPLES = {
    "rename": Sample(_OPERATION, {b"n": None, b"m": b"7"}, upserts=True),
    "copy": Sample(_OPERATION, {b"m": b"7"}),
    "swap": Sample(_OPERATION, {b"n": b"8", b"m": b"7"}, setup=(stored(b"m", b"8"),)),
}


@pytest.fixture
def install(monkeypatch, tmp_path):
    def install(effect, right="", wrong=""):
        source, file, module = Path(examples.__file__).read_text(), tmp_path / "example.py", ModuleType("example")
        assert right in source
        file.write_text(source.replace(right, wrong))
        module.__file__ = str(file)
        monkeypatch.setitem(sys.modules, "example", module)
        exec(compile(file.read_text(), file, "exec"), vars(module))
        layout = Layout(module.TwoKeys)
        row = replace(OPERATIONS[CODE], signature=module.TwoKeys, needs=module.NEEDS, returns=Returns.CONDITION)
        monkeypatch.setitem(OPERATIONS, CODE, replace(row, version=STATE_VERSION + 1))
        monkeypatch.setitem(table._BY_SIGNATURE, module.TwoKeys, (CODE, layout))
        monkeypatch.setitem(table._HAS_OTHER_KEY, CODE, bool(layout.names("other")))
        monkeypatch.setitem(machine_table._DECODERS, CODE, layout.decode)
        monkeypatch.setitem(machine_table._DURATIONS, CODE, [])
        monkeypatch.setitem(machine_table.EFFECTS, CODE, getattr(module, effect))
        monkeypatch.setattr(samples, "SAMPLES", [SAMPLES[effect]])

    return install


@pytest.mark.parametrize("effect", ["rename", "copy", "swap"])
def test_correct_operation_passes(install, effect):
    install(effect)
    for guard in checks.GUARDS:
        guard(CODE)
    parts.test_empty_value_is_a_value(CODE)
    for has_alarm in False, True:
        rows.test_full_store_takes_only_what_workers_need(CODE, has_alarm)


def test_correct_operation_passes_in_a_random_sequence(install):
    install("swap")
    rows.test_members_agree_whenever_they_have_built_their_indexes_and_no_operation_exceeds_its_rights(0)


_DELETE = "store.delete(op.key, old, store.revision)"
_SAME, _FOUND = "op.key == op.other", "(old := store.find(op.key)) is None"
_RARE = "    if op.other.endswith(b'/'):\n        return NOT_DONE\n"
_REAP = "    store.reap(op.other)\n"
_EXISTS = "store.find(op.other) is not None"

MISTAKES = {
    checks.sample_has_its_expected_result: {
        "old key kept": ("rename", _DELETE, "pass", "but the sample expects"),
        "wrong value": ("swap", "op.key, second)", "op.key, first)", "but the sample expects"),
        "wrong status": ("copy", "return DONE", "return NOT_DONE", "but the sample expects"),
    },
    checks.only_an_upsert_ignores_whether_a_key_exists: {
        "existing key overwritten": ("copy", f" or {_EXISTS}", "", "b'm' is overwritten; refuse that"),
        "empty key overwritten": ("copy", _EXISTS, f"{_EXISTS} and value_of(store.find(op.other))", "is empty: b'm'"),
        "missing key created": (
            "swap",
            "store.find(op.other)\n",
            "store.find(op.other) or store.find(op.key)\n",
            "is created",
        ),
        "existing key refused": ("rename", _FOUND, f"{_FOUND} or {_EXISTS}", "but the sample has `upserts=True`"),
    },
    checks.value_keeps_its_lifetime: {
        "dropped ttl": ("rename", "value_of(record), ttl,", "value_of(record), 0,", "had a ttl of 1 s; keep"),
        "ttl rounded down": ("copy", " + 999", "", "the time left rounded up"),
        "ttl begun again": ("copy", "store.left_ms(record, store.time_ms)", "store.left_ms(record, 0)", "time left"),
        "dropped lease": ("swap", "value_of(record), lease_of(record)", "value_of(record), 0", "keep the lease"),
        "deadline of another key": ("copy", "store.has_deadline(record)", "False", "`store.put_with_ttl`"),
    },
    checks.store_keeps_its_limit: {
        "uncounted ttl": ("copy", "store.lease_bytes(lease_of(record))", "8", "`store.ttl_bytes`"),
        "uncounted lease": ("copy", "store.lease_bytes(lease_of(record))", "40 * store.has_deadline(record)", "plus"),
        "no check of space": ("copy", "store.require_space", "list", "ask `store.fits`"),
    },
    checks.no_quota_is_passed_beyond_its_reserve: {
        "uncounted ttl that moves": ("rename", "store.lease_bytes(lease_of(record))", "8", "`store.ttl_bytes`"),
        "quota of the old key": ("rename", "store.fits(op.other", "store.fits(op.key", "each written key"),
        "quota of one key of two": ("swap", "(op.key, _size(store, second)), ", "", "each written key"),
    },
    checks.key_survives_if_it_is_named_twice: {
        "same key lost": ("rename", _SAME, "False", "compare the two keys"),
    },
    checks.changes_are_one_revision_within_the_rights: {
        "same key written twice": ("swap", _SAME, "False", "write each key once"),
        "missing key": ("swap", " or second is None", "", "handle this case"),
        "no new revision": ("copy", "store.revision += 1", "pass", "raise `store.revision` by one"),
        "two revisions": ("rename", _DELETE, f"store.revision += 1; {_DELETE}", "raise `store.revision` by one"),
        "refusal after a write": ("rename", _DELETE, f"{_DELETE}; return NOT_DONE", "check everything before"),
        "no right to the other key": ("copy", ', (self.other, b"")', "", "list it in `ranges`"),
    },
    checks.no_value_leaves_a_key_that_the_caller_may_not_read: {
        "no right to read": ("rename", "Needs.READ_WRITE", "Needs.WRITE", "use Needs.READ_WRITE"),
    },
    checks.no_key_is_longer_than_the_limit: {
        "key declared as a value": ("rename", "OtherKey", "Value", "make it a Key or an OtherKey"),
    },
    checks.overdue_key_counts_as_missing: {
        "overdue key found": ("copy", _REAP, "", "call `store.reap`"),
    },
    checks.each_branch_has_a_sample: {
        "branch without a sample": ("rename", _REAP, _REAP + _RARE, "endswith(b'/')` is never true; add a sample"),
        "branch in a helper": ("copy", "ttl = (", "ttl = 0 if len(key) > 9 else (", "never true; add a sample"),
        "loop without a sample": ("copy", _REAP, f"    for _ in op.other[9:]:\n    {_REAP}", "never reached; add"),
    },
    parts.test_empty_value_is_a_value: {
        "empty value as missing": ("rename", _FOUND, f"{_FOUND} or not value_of(old)", "compare with None"),
    },
}


@pytest.mark.parametrize(
    ("guard", "effect", "right", "wrong", "advice"),
    [pytest.param(guard, *each, id=name) for guard, found in MISTAKES.items() for name, each in found.items()],
)
def test_mistake_is_found_with_advice(install, guard, effect, right, wrong, advice):
    install(effect, right, wrong)
    with pytest.raises(AssertionError, match=re.escape(advice)):
        guard(CODE)


def test_second_sample_reaches_a_rare_branch(install):
    install("rename", _REAP, _REAP + _RARE)
    samples.SAMPLES.append(Sample(Operation(CODE, b"n", b"folder/"), {}, Status.NOT_DONE))
    checks.each_branch_has_a_sample(CODE)


def test_each_guard_is_tried():
    assert {*MISTAKES} == {*checks.GUARDS, parts.test_empty_value_is_a_value}
