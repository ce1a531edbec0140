"""A plugin of pytest that selects tests by their tiers. long_tests.py has the markers."""

from pathlib import Path

from tests.support.long_tests import LONG
from tests.support.shards import parse_shard

TIERS = ("quick", "merge", "slow", "long")
QUICK_FOLDERS = (
    *(f"tests/modules/{name}/" for name in ("common/protocol", "core", "server/services")),
    "tests/simulation/",
)
"""Here a test without a marker is quick. Elsewhere it runs before a merge, so that the quick tier stays small."""
_WEIGHTS = {
    "tests/hosts/test_kubernetes.py": 6,
    "tests/hosts/test_kubernetes_rollouts.py": 5,
    "tests/hosts/test_apply.py": 2,
}
"""An estimate of how many ordinary units fit into the time of one unit of these files."""


def pytest_addoption(parser):
    parser.addoption("--tier", action="append", choices=TIERS, help="only the tests of this tier; can be repeated")
    parser.addoption("--shard", type=parse_shard, metavar="K/N", help="only the Kth of N parts of the tests")


def pytest_ignore_collect(collection_path: Path, config):
    """Importing all files would take each worker a tenth of the quick tier's time."""
    if config.getoption("tier") != ["quick"] or not collection_path.match("test_*.py"):
        return None
    in_quick_folder = any(collection_path.is_relative_to(config.rootpath / folder) for folder in QUICK_FOLDERS)
    return None if in_quick_folder or b"quick_test" in collection_path.read_bytes() else True


def is_named(folder, config):
    """Whether the command line names this folder, or a part of it."""
    named = [(config.invocation_params.dir / each.partition("::")[0]).resolve() for each in config.args]
    return any(path.is_relative_to(folder.resolve()) for path in named)


def pytest_collection_modifyitems(config, items):
    wanted = config.getoption("tier") or (TIERS if LONG else TIERS[:-1])
    named = tuple(argument for argument in config.args if "::" in argument)
    chosen = [item for item, tier in _with_tiers(items) if tier in wanted or item.nodeid.startswith(named)]
    if shard := config.getoption("shard"):
        units = _units_of_shard(chosen, shard)
        chosen = [item for item in chosen if _shard_unit(item) in units]
    config.hook.pytest_deselected(items=[*{*items} - {*chosen}])
    items[:] = chosen


def _units_of_shard(items, shard):
    """Give each unit to the shard that has the least work so far, the longest units first."""
    weights = {_shard_unit(item): _WEIGHTS.get(item.nodeid.partition("::")[0], 1) for item in items}
    shards = [set() for _ in range(shard.step)]
    for unit in sorted(weights, key=lambda unit: (-weights[unit], unit)):
        min(shards, key=lambda units: sum(map(weights.get, units))).add(unit)
    return shards[shard.start]


def _shard_unit(item):
    """Return a key for the group of tests that a shard takes as a whole.

    That is usually a file, because its tests may share a cluster. A test that boots its own hosts shares nothing and
    takes minutes, so a file of such tests would make its shard much longer than the others.
    """
    has_own_hosts = item.nodeid.startswith("tests/hosts/") and "network" in item.fixturenames
    return item.path, (item.name if has_own_hosts else "")


def _with_tiers(items):
    first_variants = {}
    for item in items:
        tier = _marked_tier(item)
        if tier in ("quick", "merge") and item.get_closest_marker("slow_variants"):
            tier = tier if first_variants.setdefault(item.nodeid.partition("[")[0], item) is item else "slow"
        yield item, tier


def _marked_tier(item):
    for node in reversed(item.listchain()):
        if marked := [marker.name for marker in node.own_markers if marker.name in TIERS]:
            return max(marked, key=TIERS.index)
    return "quick" if item.nodeid.startswith(QUICK_FOLDERS) else "merge"
