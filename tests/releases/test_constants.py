"""The state machine has the constants of the last release. A test that imports a constant cannot notice its change."""

import ast
import re

import pytest

from tests.support.releases import LAST_RELEASE, ROOT, program_of, sources_of

HARMLESS = {
    "common/protocol/celery_jobs.py: _SIGN_OF_LIFE_KEY": "renamed to _HEARTBEAT_KEY, with the same value",
    "common/protocol/requests.py: SIGN_OF_LIFE": "renamed to HEARTBEAT_LEASE, with the same value",
    "core/state/coordination/job_index.py: _ORDER_ITEM_BYTES": "only estimates the memory of a derived index",
    "common/protocol/key_ranges.py: LARGE_DELETION": "only decides about warnings; the state machine never used it",
    "common/protocol/versions.py: OLDEST_PEER_VERSION": "only decides which version a leader proposes without reports",
}
"""The constants that differ from the last release's, each with the reason why no result and no replicated state depends
on that, such as `"core/state/sorting.py: PIECE": "only divides the work"`. Empty it when `LAST_RELEASE` changes."""


def assignments_in(source):
    """Yield the target and the value of each assignment at the module's top level."""
    for statement in ast.parse(source).body:
        match statement:
            case ast.Assign([ast.Tuple(targets)], ast.Tuple(values)):
                yield from zip(targets, values, strict=True)
            case ast.Assign([target], value) | ast.AnnAssign(target, _, value) if value:
                yield target, value


def constants_in(source):
    """Return the expression of each constant that has numbers or bytes in it. Tables are left out, since they grow."""
    constants = {}
    for target, value in assignments_in(source):
        name = ast.unparse(target)
        literals = {type(node.value) for node in ast.walk(value) if isinstance(node, ast.Constant)}
        if name.isupper() and literals & {int, float, bytes} and not isinstance(value, ast.Dict):
            constants[name] = ast.unparse(value)
    return constants


def constants_of(project):
    """Return the constants of `core/state/`, and of the modules of `common/protocol/` from which it imports names."""
    files = sources_of(project)
    sources = {file: text for file, text in files.items() if file.startswith("core/state/")}
    for module in re.findall(r"from raftkv\.common\.protocol\.(\w+) import", "".join(sources.values())):
        sources[f"common/protocol/{module}.py"] = files[f"common/protocol/{module}.py"]
    return {f"{file}: {name}": value for file, text in sources.items() for name, value in constants_in(text).items()}


def changes(then, now):
    """Describe each constant that has changed or is gone. It may have moved to another file, with its name."""
    moved = {(place.split()[-1], value) for place, value in now.items() if place not in then}
    return {
        place: f"{value} in the release, {now.get(place, 'missing')} here"
        for place, value in then.items()
        if now.get(place) != value and (place in now or (place.split()[-1], value) not in moved)
    }


def test_state_machine_has_the_constants_of_the_last_release(tmp_path):
    then = constants_of(program_of(LAST_RELEASE, tmp_path).parent)
    assert then["core/state/deadlines/wall_settings.py: STEP_MS"] == "60000"
    assert "common/protocol/queue_keys.py: MAX_PRIORITY" in then
    changed = changes(then, constants_of(ROOT))
    unexplained = [f"{place}: {change}" for place, change in changed.items() if place not in HARMLESS]
    advice = (
        'If an effect depends on the constant, keep it, and see "Changing an effect" in docs/maintaining/extending.md. '
        "Otherwise add it to HARMLESS in this file."
    )
    assert not unexplained, "\n".join(["A member of the last release may diverge:", *unexplained, advice])
    assert HARMLESS.keys() <= changed.keys(), "remove the constants that no longer differ from HARMLESS"


@pytest.mark.parametrize(
    ("file", "source", "is_reported"),
    [
        ("old.py", "STEP: Final = 60000\nNEW = 1", False),
        ("new.py", "STEP = 60_000", False),
        ("old.py", "STEP, NEW = 60_000, 1", False),
        ("old.py", "STEP = 50_000", True),
        ("new.py", "STEP = 50_000", True),
        ("old.py", "RENAMED = 50_000", True),
    ],
)
def test_changed_constant_is_reported_even_if_it_is_moved_or_renamed(file, source, is_reported):
    now = {f"{file}: {name}": value for name, value in constants_in(source).items()}
    assert bool(changes({"old.py: STEP": "60000"}, now)) == is_reported
