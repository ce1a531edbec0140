"""Mutants of operations on a whole cluster: backup, restore, a new cluster from a surviving member."""

from tests.harness.mutants.mutant import Mutant, Patch

_SNAPSHOTS = "core/replica/snapshots.py"
_TEST_RESTORE = "tests/modules/tools/datadir/test_restore.py"
_TEST_WANTED = "tests/modules/core/replica/test_snapshot_requests.py"
_REPLICA = "core/replica/replica.py"


def _mutant(name: str, module: str, place: str, old: str, new: str, test: str) -> Mutant:
    return Mutant(name, (Patch(module, place, old, new),), (test,))


OPERATIONS = [
    _mutant(
        "a request gets a snapshot that is too old",
        _SNAPSHOTS,
        "Snapshots._serve_requests",
        "if request.index <= self._saved_index]",
        "if request.index <= self._saved_index + 2]",
        _TEST_WANTED,
    ),
    _mutant(
        "a snapshot request waits for the next write",
        _REPLICA,
        "Replica.run_round",
        "or (bool(self._snapshots.requests) and self._snapshots.work_for_requests(now))",
        "",
        _TEST_WANTED,
    ),
    _mutant(
        "a failed save does not respond to snapshot requests",
        _SNAPSHOTS,
        "Snapshots.failed",
        'self.refuse_requests(f"the state could not be saved: {result.reason}")',
        "pass",
        _TEST_WANTED,
    ),
    _mutant(
        "a new cluster is made from the directory of a running node",
        *(
            "core/storage/data_directory.py",
            "stopped_node",
            "held.callback(OS_DISK.lock(os.path.join(directory, LOCK), shared=True).release)",
        ),
        "pass",
        _TEST_RESTORE,
    ),
]
