"""Mutants of the client's watches and mirrors."""

from __future__ import annotations

from tests.mutants.mutant import Mutant, Patch

_HUB = "client/watches/hub.py"
_MIRROR = "client/watches/mirror.py"
_HUBS = ("tests/client/watches/test_hub.py",)
_MIRRORS = ("tests/client/watches/test_mirror.py",)

WATCHING = [
    Mutant(
        "a watch gets its last change again from the next member",
        (
            Patch(
                _HUB, "WatchHub._take", "response.events[-1].kv.mod_revision + 1", "response.events[-1].kv.mod_revision"
            ),
        ),
        _HUBS,
    ),
    Mutant(
        "a progress response counts for a watch that the member has not created yet",
        (Patch(_HUB, "WatchHub._take", "if each.is_created:", "if True:"),),
        _HUBS,
    ),
    Mutant(
        "a watch believes a member of another cluster",
        (Patch(_HUB, "WatchHub._serve", "response.header.cluster_id != self._cluster_id", "False"),),
        _HUBS,
    ),
    Mutant(
        "a mirror does not forget what was deleted before a compaction",
        (Patch(_MIRROR, "_change", "items.clear()", "pass"),),
        _MIRRORS,
    ),
]
