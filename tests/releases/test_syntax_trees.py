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
    "state/etcd/transactions.py: _holds 03b3c4c7": "the bytes that it leaves out decide no comparison",
    "state/etcd/responses.py: RangeReader.read 2a7f8100": "only decides whether the response is sent",
    "state/text_commands.py: parse_text b4136cf9": "four words are too many for each command, as more were",
    "state/key_index.py: KeyIndex.__slots__ 85ac18d2": "adds a count that only decides when keys are sorted",
    "state/key_index.py: KeyIndex.__init__ 92be5b5d": "sets that count",
    "state/key_index.py: KeyIndex.merge ac5afc7a": "resets that count",
    "state/key_index.py: KeyIndex.replace 7bbfb846": "resets that count",
    "state/key_index.py: KeyIndex._prepare 127b0fc5": "may bring more than the range up to date",
    "state/coordination/job_index.py: JobIndex.__init__ e998a60e": "no order or pause before version 11",
    "state/coordination/job_index.py: JobIndex.free e259f6e8": "no order or pause before version 11",
    "state/coordination/job_index.py: JobIndex.most_urgent 929941af": "no order or pause before version 11",
    "state/coordination/job_index.py: JobIndex.update ff69bc23": "no order or pause before version 11",
    "state/coordination/job_index.py: JobIndex._update_job 80286f89": "no order or pause before version 11",
    "state/coordination/job_index.py: JobIndex._if_free b90ce2e8": "no order or pause before version 11",
    "state/coordination/queues.py: _encode_job 5f7775dd": "no order or pause before version 11",
    "state/coordination/queues.py: _put 77145af7": "differs only with an ordering key, of version 11",
    "state/coordination/locks.py: lock_shared c1b35493": "refuses only from LOCK_KINDS_VERSION on",
    "state/coordination/locks.py: lock 3483ed52": "refuses only from LOCK_KINDS_VERSION on",
    "state/coordination/queue_table.py: QueueIndex.free b5169e98": "no order or pause before version 11",
    "state/coordination/queue_table.py: QueueIndex a622ee8e": "no order or pause before version 11",
    "state/coordination/queue_table.py: _pack 804e19cb": "no order or pause before version 11",
    "state/store.py: Store.restore_keys c3fdaa74": "enables orders and pauses from ORDER_VERSION on",
    "state/machine.py: StateMachine.apply 8bb49228": "there are orphans only from ORDER_VERSION on",
    "state/machine.py: StateMachine.restore 2089eff3": "enables orders and pauses from ORDER_VERSION on",
    "state/machine.py: StateMachine._adopt_settings 4b41d619": "enables orders and pauses from ORDER_VERSION on",
    "state/machine.py: StateMachine._delete_overdue 237b6437": "there are orphans only from ORDER_VERSION on",
    "state/operations.py: execute_operations 59c7c288": "there are orphans only from ORDER_VERSION on",
    "state/entries.py: _GROUPED 59568d01": "an operation of version 11",
    "protocol/operations.py: OPERATIONS[Code.PUT_ORDERED_JOB] 9d395da7": "an operation of version 11",
    "protocol/operations.py: OPERATIONS[Code.PAUSE_QUEUE] 762d1a12": "an operation of version 11",
    "state/operations.py: EFFECTS[Code.PUT_ORDERED_JOB] 6f903f0e": "an operation of version 11",
    "state/operations.py: EFFECTS[Code.PAUSE_QUEUE] 854f7a16": "an operation of version 11",
}
"""The definitions that differ from the last release's, each with one line on why no replica can diverge, such as
`"state/sorting.py: is_unsorted 1a2b3c4d": "only decides when the keys are sorted"`. The test prints the key. It ends
with a checksum, so that a reason does not cover later changes. Empty this when `LAST_RELEASE` changes."""


class Difference(NamedTuple):
    diff: str
    checksum: str
    """Of the definition as it is now, and of the new definitions that it uses."""


def of_state_machine(sources):
    return {file: text for file, text in sources.items() if file.startswith(("state/", "protocol/"))}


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
    assert {"state/store.py: Store.put", "protocol/spared_keys.py: is_spared"} <= compared.keys()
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
    "state/a.py": '''
from raftkv.protocol import b as keys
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
    "protocol/b.py": "from raftkv.protocol.c import ends\ndef is_job(key): return ends(key)\ndef unused(): return 1",
    "protocol/c.py": "MARK = '/tick'\ndef ends(key): return key.endswith(MARK)",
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
        ("{1: Store.fits}", "{1: Store.fits, 2: Other.reap}", "state/a.py: EFFECTS[2]"),
        ("from raftkv.protocol.c import ends", "def ends(key): return True", "protocol/b.py: ends"),
        ("size < limit", "size <= limit", "state/a.py: Store.fits"),
        ("    def fits", "    @cache\n    def fits", "state/a.py: Store.fits"),
        ("first: int\n    second: int = 0", "second: int = 0\n    first: int", "state/a.py: Store"),
        ("second: int = 0", "second: int = 1", "state/a.py: Store.second"),
        ("class Other:", "    def reap(self): return 2\nclass Other:", "state/a.py: Store.reap"),
        ("class Other:", "    def __bool__(self): return False\nclass Other:", "state/a.py: Store.__bool__"),
        ("def reap", "def renamed", "state/a.py: Other.reap"),
        ("1: Store.fits", "1: Other.reap", "state/a.py: EFFECTS[1]"),
        ("return ends(key)", "return not ends(key)", "protocol/b.py: is_job"),
        ("endswith", "startswith", "protocol/c.py: ends"),
        ("/tick", "/tock", "protocol/c.py: MARK"),
    ],
)
def test_only_a_change_to_code_that_the_state_machine_uses_is_reported(old, new, reported):
    present = {file: text.replace(old, new) for file, text in RELEASE.items()}
    assert present != RELEASE
    assert [*differences(RELEASE, present)] == ([reported] if reported else [])


@pytest.mark.parametrize(
    ("old", "new", "is_covered"),
    [("Whether it fits", "Fits", True), ("size < most", "size <= most", False), ("MOST = 5", "MOST = 6", False)],
)
def test_reason_covers_no_later_change_of_a_definition_or_of_its_new_helpers(old, new, is_covered):
    first = RELEASE["state/a.py"].replace("size < limit", "size < most()") + "def most(): return MOST\nMOST = 5"
    before, after = (
        differences(RELEASE, {**RELEASE, "state/a.py": text})["state/a.py: Store.fits"].checksum
        for text in (first, first.replace(old, new))
    )
    assert (before == after) == is_covered


@pytest.mark.parametrize(
    ("method", "reported"), [("endswith", []), ("startswith", ["protocol/c.py: ends", "protocol/d.py: ends"])]
)
def test_moved_function_is_reported_only_if_it_has_also_changed(method, reported):
    present = {**RELEASE, "protocol/b.py": RELEASE["protocol/b.py"].replace("protocol.c", "protocol.d")}
    present["protocol/d.py"] = present.pop("protocol/c.py").replace("endswith", method)
    assert [*differences(RELEASE, present)] == reported
