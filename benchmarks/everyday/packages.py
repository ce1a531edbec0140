"""The calls of processes.py on two installations of raftkv, such as a change and the last release.

Each has the cluster of `raftkv setup`, with an application's profile. A preloaded library may delay the nodes' syncs.
"""

import tempfile
from collections.abc import Callable, Sequence
from contextlib import ExitStack
from pathlib import Path

from benchmarks.everyday.disks import delayed_syncs
from benchmarks.everyday.load import Turn, cell
from benchmarks.everyday.processes import (
    APP,
    ASYNC_ROWS,
    BACKLOGS,
    CONTENDED,
    PAUSES_S,
    RAFTKV,
    ROWS,
    measure,
    start_callers,
)
from benchmarks.everyday.production import start_cluster


def compare(
    is_chosen: Callable[[str], bool], packages: Sequence[Path], processes: int, sync_ms: int, seconds: float, runs: int
) -> int:
    """Print the table. Returns the number of failed calls."""
    failed = 0
    with ExitStack() as stack:
        directory = Path(stack.enter_context(tempfile.TemporaryDirectory()))
        with delayed_syncs(directory, sync_ms):
            clusters = [start_cluster(stack, directory / str(number), each) for number, each in enumerate(packages)]
        first, second = (
            start_callers(stack, processes, package, cluster.add_app(APP), None)
            for package, cluster in zip(packages, clusters, strict=True)
        )
        print(f"\n| a second, {processes} processes, {sync_ms} ms added to each sync | {packages[0]} / {packages[1]} |")
        print("|---|---:|")
        for row in filter(is_chosen, [*ROWS, CONTENDED, *ASYNC_ROWS, *PAUSES_S, *BACKLOGS]):
            turns: list[Turn] = [measure(each, RAFTKV, row, seconds) for each in (first, second, second, first) * runs]
            print(f"| {row} | {cell(turns)} |", flush=True)
            failed += sum(turn.failed for turn in turns)
    return failed
