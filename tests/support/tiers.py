"""A plugin of pytest that selects tests by their tiers. long_tests.py has the markers."""

from pathlib import Path
from zlib import crc32

from tests.support.long_tests import LONG
from tests.support.shards import parse_shard

TIERS = ("quick", "merge", "slow", "long")
QUICK_FOLDERS = (
    *(f"tests/modules/{name}/" for name in ("common/protocol", "core", "server/services")),
    "tests/simulation/",
)
"""Here a test without a marker is quick. Elsewhere it runs before a merge, so that the quick tier stays small."""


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
        # A hash, so that a new file moves no test to another shard: a release's shards may run at different commits.
        chosen = [item for item in chosen if crc32(_shard_unit(item).encode()) % shard.step == shard.start]
    config.hook.pytest_deselected(items=[*{*items} - {*chosen}])
    items[:] = chosen


def _shard_unit(item):
    """Return the name of the group of tests that a shard takes as a whole.

    That is usually a file, because its tests may share a cluster. A test that boots its own hosts shares nothing and
    takes minutes, so a file of such tests would make its shard much longer than the others.
    """
    has_own_hosts = item.nodeid.startswith("tests/hosts/") and "network" in item.fixturenames
    return item.nodeid if has_own_hosts else item.nodeid.partition("::")[0]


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
