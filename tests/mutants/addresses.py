"""Mutants of how a node finds its id and its cluster."""

from __future__ import annotations

from tests.mutants.mutant import Mutant, Patch

_DISCOVERY = "node/discovery.py"


def _mutant(name: str, module: str, place: str, old: str, new: str, by: str) -> Mutant:
    return Mutant(name, (Patch(module, place, old, new),), (f"tests/{by}.py",))


ADDRESSES = [
    _mutant(
        "a follower sends its clients' requests to another cluster",
        *("peers/membership.py", "Membership.check_cluster", "if named and", "if False and"),
        "node/test_other_clusters",
    ),
    _mutant(
        "a machine that was added later takes the id of a founding member",
        _DISCOVERY,
        "find_id",
        "- int(numbers[1]) + 1",
        "",
        "node/test_discovery",
    ),
    _mutant(
        "a member that was added again founds a cluster",
        *("node/joining.py", "place_of_founder", "if entry is None or entry.joined:", "if entry is None:"),
        "node/test_discovery",
    ),
]
