"""The state machine has the code of the last release, or a reason for each difference.

The replay finds a changed rule only if some test's input reaches it. This comparison needs no input.
"""

import difflib
import re
from typing import NamedTuple

import pytest

from tests.releases.definitions import checksum, definitions_of, state_machine_in
from tests.releases.test_constants import constants_of
from tests.support.releases import LAST_RELEASE, ROOT, program_of, sources_of

HARMLESS = {
    "common/protocol/celery_jobs.py: is_sign_of_life 2dc14529": "renamed to has_heartbeat_lease",
    "common/protocol/key_ranges.py: quoted ee87499c": "the quotas use the released code, in quoting.py",
    "common/protocol/operations.py: OPERATIONS[Code.FINISH_JOB] 0d0f4b0b": "refused before version 12",
    "common/protocol/operations.py: OPERATIONS[Code.RETURN_JOB_BY_PREFIX] e6bab93e": "refused before version 12",
    "common/protocol/operations.py: OPERATIONS[Code.SET_QUEUE_LIMITS] b55a39d7": "refused before version 12",
    "common/protocol/operations.py: OPERATIONS[Code.START_JOB] 2d40f311": "refused before version 12",
    "common/protocol/operations.py: OPERATIONS[Code.TAKE_JOB_BY_PREFIX] e6309836": "refused before version 12",
    "common/protocol/protobuf.py: key_value_head d20e1fcf": "encodes the same bytes faster",
    "common/protocol/versions.py: STATE_VERSION 4f28eec8": "a leader records a version only once all members have it",
    "core/state/activity.py: Activity.__init__ be8dd824": "only for statistics",
    "core/state/coordination/job_index.py: JobIndex.__init__ 4024520b": (
        "adds statistics, and indexes that count only from version 12 on"
    ),
    "core/state/coordination/job_index.py: JobIndex._note_orphan 6fc31773": "`settle_orders` checks the version",
    "core/state/coordination/job_index.py: JobIndex._update_control_key cde0dd2c": (
        "limits count only from LIMITS_VERSION on"
    ),
    "core/state/coordination/job_index.py: JobIndex._update_job 18c605bb": (
        "keeps the blocked jobs themselves, whose number stays the same"
    ),
    "core/state/coordination/job_index.py: JobIndex.finish_restore 49a52417": (
        "the order of the blocked jobs is only for statistics"
    ),
    "core/state/coordination/job_index.py: JobIndex.oldest_never_held 852b2176": "only for statistics",
    "core/state/coordination/job_index.py: JobIndex.update 6e835ed8": (
        "adds statistics, and indexes that count only from version 12 on"
    ),
    "core/state/coordination/job_order.py: JobOrder.__init__ 0443b31c": (
        "keeps the blocked jobs themselves, whose number stays the same"
    ),
    "core/state/coordination/job_order.py: JobOrder.blocked 2dc14529": (
        "keeps the blocked jobs themselves, whose number stays the same"
    ),
    "core/state/coordination/job_outcomes.py: Change a2bb2848": "only for statistics",
    "core/state/coordination/queue_table.py: QueueIndex.free e33f25ab": (
        "keeps the blocked jobs themselves, whose number stays the same"
    ),
    "core/state/coordination/queues.py: _choose 330d80e3": "limits count only from LIMITS_VERSION on",
    "core/state/coordination/queues.py: _encode_job af86a22a": (
        "differs only for limits and takes by prefix, from version 12 on"
    ),
    "core/state/coordination/queues.py: _label 321ecfbf": (
        "differs only for limits and takes by prefix, from version 12 on"
    ),
    "core/state/coordination/queues.py: _set_aside aeadb0ba": "only returns the key too",
    "core/state/coordination/queues.py: _take 108f9067": (
        "differs only for limits and takes by prefix, from version 12 on"
    ),
    "core/state/coordination/queues.py: return_job 974faf56": "only from STARTED_VERSION on",
    "core/state/coordination/queues.py: settle_orders 3ad082a2": (
        "deletes a result only from RESULTS_VERSION on, and many orders at once in the same order as one by one"
    ),
    "core/state/entries.py: _GROUPED 01b1ea49": "only the leader reads it",
    "core/state/entries.py: can_join_group 2dc14529": "only the leader's proposals depend on it",
    "core/state/entries.py: decode_writes dd0d9234": "guards are malformed before GUARDS_VERSION, as in the release",
    "core/state/etcd/leases.py: _is_bounded 6c25c14f": "calls has_heartbeat_lease, which was renamed",
    "core/state/etcd/key_values.py: KeyValues.__init__ 1e4fcfb2": "no transaction passes `max_bytes`",
    "core/state/etcd/key_values.py: KeyValues._encode 63fc4360": "encodes the same bytes faster",
    "core/state/etcd/key_values.py: encoded_key_value 2d283ab0": "encodes the same bytes faster",
    "core/state/etcd/responses.py: RangeReader.read dceef3a2": "no transaction passes `max_bytes`",
    "core/state/etcd/responses.py: range_response 9b676066": "no transaction passes `max_bytes`",
    "core/state/etcd/transactions.py: _Transaction.run dfa3f45b": "only passes its puts to `delete_keys`",
    "core/state/etcd/writes.py: _FEW_KEYS 1c98e553": "only chooses between two ways to the same state",
    "core/state/etcd/transactions.py: _compare fb7c836f": "a key without a lease has the lease 0, like a missing key",
    "core/state/etcd/writes.py: delete_keys 3158c911": "only tells `delete_all` which range stays empty",
    "core/state/machine.py: StateMachine._adopt_settings dd8ac58c": "limits count only from LIMITS_VERSION on",
    "core/state/machine.py: StateMachine._apply_operations b05c05db": "guards count only from GUARDS_VERSION on",
    "core/state/machine.py: StateMachine.apply 48a0cb45": (
        "resets statistics, and the turns of takes by prefix, from version 12 on"
    ),
    "core/state/operations.py: EFFECTS[Code.FINISH_JOB] c08e1c9e": "refused before version 12",
    "core/state/operations.py: EFFECTS[Code.RETURN_JOB_BY_PREFIX] 7ab0514a": "refused before version 12",
    "core/state/operations.py: EFFECTS[Code.SET_QUEUE_LIMITS] 5f0f2fc2": "refused before version 12",
    "core/state/operations.py: EFFECTS[Code.START_JOB] fb0c6216": "refused before version 12",
    "core/state/operations.py: EFFECTS[Code.TAKE_JOB_BY_PREFIX] ca6953f9": "refused before version 12",
    "core/state/operations.py: RECALLS[Code.TAKE_JOB_BY_PREFIX] 44be71ff": "refused before version 12",
    "core/state/operations.py: execute_batch 6f50ec5b": (
        "adds statistics, and a faster loop for DELETEs with the same outcome"
    ),
    "core/state/operations.py: execute_operations b6e0e43d": (
        "adds statistics, and sets started jobs aside from STARTED_VERSION on"
    ),
    "core/state/store.py: Store.__init__ 60510c99": "only for statistics",
    "core/state/store.py: Store._index_if_delay 74db782e": "only the leader's proposals depend on `delays`",
    "core/state/store.py: Store.delete_all b255c712": (
        "updates the same indexes in bulk, and skips only the orphans whose keys the same range deletes; only the "
        "faster loop for DELETEs passes `one_by_one`"
    ),
    "core/state/store.py: Store.restore_keys 82dfee07": "limits count only from LIMITS_VERSION on",
}
"""The definitions that differ from the last release's, each with one line on why no replica can diverge, such as
`"core/state/sorting.py: is_unsorted 1a2b3c4d": "only decides when the keys are sorted"`. The test prints the key. It
ends with a checksum, so that a reason does not cover later changes. Empty this when `LAST_RELEASE` changes."""


class Difference(NamedTuple):
    diff: str
    checksum: str
    """Of the definition as it is now, and of the new definitions that it uses."""


def of_state_machine(sources):
    return {file: text for file, text in sources.items() if file.startswith(("core/state/", "common/protocol/"))}


def name_of(place):
    return place.partition(": ")[2]


def differences(released, present):
    """Return a Difference for each definition of the released state machine that has changed or is gone. The arguments
    have the text of each file. A definition may move to another file, with its name.

    Released code can reach new code without a change of its own: a method that overrides another, a row of a table, or
    a definition that takes the name of a released one. These are differences too.
    """
    then = state_machine_in(of_state_machine(released))
    edited = {file: text for file, text in present.items() if text != released.get(file)}
    known = definitions_of({file: released.get(file, "") for file in edited})
    now = definitions_of(of_state_machine(present) | edited)
    added = {place: code for place, code in definitions_of(edited).items() if place not in known}
    moved = {(name_of(place), code) for place, code in added.items()}
    changed = [
        place
        for place, code in then.items()
        if now.get(place) != code and (place in now or (name_of(place), code) not in moved)
    ]
    members = {place.rpartition(".")[2] for place in then if "." in name_of(place)}
    tables = {name_of(place).partition("[")[0] for place in then if "[" in place}
    names = {*map(name_of, then)}
    unchanged = {(name_of(place), code) for place, code in then.items()}
    for place, code in of_state_machine(added).items():
        owner, _, member = place.rpartition(".")
        name = name_of(place)
        overrides = owner in then and (member in members or member.startswith("__"))
        if overrides or ((name in names or name.partition("[")[0] in tables) and (name, code) not in unchanged):
            changed.append(place)
    codes = {place: now.get(place, "") for place in changed}
    return {
        place: Difference(_diff(then.get(place, ""), code), checksum(_with_new_code(code, of_state_machine(added))))
        for place, code in codes.items()
    }


def _with_new_code(code, added):
    """Return the code, followed by the added definitions whose names it uses, directly or through others."""
    codes = [code]
    for each in codes:
        words = {*re.findall(r"\w+", each)}
        for place, new in sorted(added.items()):
            if name_of(place).partition("[")[0].rpartition(".")[2] in words and new not in codes:
                codes.append(new)
    return codes


def _diff(old, new):
    lines = [*difflib.unified_diff(old.splitlines(), new.splitlines(), lineterm="", n=1)]
    return "\n".join(f"    {line}" for line in lines[2:20])


def test_state_machine_has_the_code_of_the_last_release(tmp_path):
    release = program_of(LAST_RELEASE, tmp_path).parent
    released = sources_of(release)
    compared = state_machine_in(of_state_machine(released))
    assert {"core/state/store.py: Store.put", "common/protocol/spared_keys.py: is_spared"} <= compared.keys()
    changed = differences(released, sources_of(ROOT))
    for place in constants_of(release):  # test_constants.py has their reasons
        changed.pop(place, None)
    diffs = {f"{place} {each.checksum}": each.diff for place, each in changed.items()}
    unexplained = [f"{key}\n{diff}" for key, diff in diffs.items() if not HARMLESS.get(key)]
    advice = (
        "Say in HARMLESS in this file why no replica can diverge. If a result or the replicated state changes, that "
        'needs a new version first: see "Changing an effect" in docs/maintaining/extending.md.'
    )
    assert not unexplained, "\n".join(["A member of the last release may diverge:", *unexplained, advice])
    assert HARMLESS.keys() <= diffs.keys(), "remove the keys that match no difference from HARMLESS"


RELEASE = {
    "core/state/a.py": '''
from raftkv.common.protocol import b as keys
class Store(NamedTuple):
    first: int
    second: int = 0
    def fits(self, size: int) -> bool:
        """Whether it fits."""
        limit: int = 5  # bytes
        return size < limit and keys.is_job(size)
class Other:
    def reap(self): return 1
EFFECTS = {1: Store.fits}
''',
    "common/protocol/b.py": """
from raftkv.common.protocol.c import ends
def is_job(key): return ends(key)
def unused(): return 1
""",
    "common/protocol/c.py": "MARK = '/tick'\ndef ends(key): return key.endswith(MARK)",
}


@pytest.mark.parametrize(
    ("old", "new", "reported"),
    [
        ("Whether it fits", "Whether there is space", None),
        ("# bytes", "# in bytes", None),
        ("size: int) -> bool", "size)", None),
        ("limit: int", "limit", None),
        ("first: int", "first: float", None),
        ("class Other:", "class Other:\n    size: int", None),
        ("unused(): return 1", "unused(): return 2", None),
        ("{1: Store.fits}", "{1: Store.fits}\ndef new(): return 1", None),
        ("{1: Store.fits}", "{1: Store.fits, 2: Other.reap}", "core/state/a.py: EFFECTS[2]"),
        ("from raftkv.common.protocol.c import ends", "def ends(key): return True", "common/protocol/b.py: ends"),
        ("size < limit", "size <= limit", "core/state/a.py: Store.fits"),
        ("    def fits", "    @cache\n    def fits", "core/state/a.py: Store.fits"),
        ("first: int\n    second: int = 0", "second: int = 0\n    first: int", "core/state/a.py: Store"),
        ("second: int = 0", "second: int = 1", "core/state/a.py: Store.second"),
        ("class Other:", "    def reap(self): return 2\nclass Other:", "core/state/a.py: Store.reap"),
        ("class Other:", "    def __bool__(self): return False\nclass Other:", "core/state/a.py: Store.__bool__"),
        ("def reap", "def renamed", "core/state/a.py: Other.reap"),
        ("1: Store.fits", "1: Other.reap", "core/state/a.py: EFFECTS[1]"),
        ("return ends(key)", "return not ends(key)", "common/protocol/b.py: is_job"),
        ("endswith", "startswith", "common/protocol/c.py: ends"),
        ("/tick", "/tock", "common/protocol/c.py: MARK"),
    ],
)
def test_only_a_change_to_code_that_the_state_machine_uses_is_reported(old, new, reported):
    present = {file: text.replace(old, new) for file, text in RELEASE.items()}
    assert present != RELEASE
    assert [*differences(RELEASE, present)] == ([reported] if reported else [])


TYPED = """
T = TypeVar("T")
Pair = tuple[int, int]
Number = int | float
LIMIT = SIZES[0]
class Box(Base[T], Generic[T]):
    def first(self, pair: Pair) -> T: return isinstance(pair[0], Number)
"""


@pytest.mark.parametrize(
    ("old", "new", "reported"),
    [
        ('T = TypeVar("T")', "", None),
        ("def first(", "def first[U: int](", None),
        ("Box(Base[T], Generic[T])", "Box[T](Base[T])", None),
        ("Pair = tuple[int, int]", "type Pair = tuple[int, bytes]", None),
        ("Pair = tuple[int, int]", "", None),
        ("Pair = ", '__lazy_modules__ = ["json"]\nPair = ', None),
        ("Base[T]", "Other[T]", "Box"),
        ("int | float", "int | bytes", "Number"),
        ("Number = ", "type Number = ", "Number"),
        ("SIZES[0]", "SIZES[1]", "LIMIT"),
    ],
)
def test_types_are_compared_only_if_code_uses_them(old, new, reported):
    assert old in TYPED
    first, second = {"core/state/a.py": TYPED}, {"core/state/a.py": TYPED.replace(old, new)}
    expected = [reported] if reported else []
    assert [*map(name_of, differences(first, second))] == expected
    assert [*map(name_of, differences(second, first))] == expected


@pytest.mark.parametrize(
    ("old", "new", "is_covered"),
    [("Whether it fits", "Fits", True), ("size < most", "size <= most", False), ("MOST = 5", "MOST = 6", False)],
)
def test_reason_covers_no_later_change_of_a_definition_or_of_its_new_helpers(old, new, is_covered):
    first = RELEASE["core/state/a.py"].replace("size < limit", "size < most()") + "def most(): return MOST\nMOST = 5"
    before, after = (
        differences(RELEASE, {**RELEASE, "core/state/a.py": text})["core/state/a.py: Store.fits"].checksum
        for text in (first, first.replace(old, new))
    )
    assert (before == after) == is_covered


@pytest.mark.parametrize(
    ("method", "reported"),
    [("endswith", []), ("startswith", ["common/protocol/c.py: ends", "common/protocol/d.py: ends"])],
)
def test_moved_function_is_reported_only_if_it_has_also_changed(method, reported):
    present = {**RELEASE, "common/protocol/b.py": RELEASE["common/protocol/b.py"].replace("protocol.c", "protocol.d")}
    present["common/protocol/d.py"] = present.pop("common/protocol/c.py").replace("endswith", method)
    assert [*differences(RELEASE, present)] == reported
