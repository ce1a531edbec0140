"""The command BACKUP."""

__lazy_modules__ = ["raftkv.client.backup_file", "raftkv.tools.shell.commands.backup_space"]

import os
import select
import stat
import sys
import time
from collections.abc import Callable
from contextlib import closing, suppress
from functools import partial
from pathlib import Path
from queue import SimpleQueue
from typing import Final, TextIO

from raftkv.client.backup_file import BackupInfo, Progress, confirm_backup, earlier_backups, make_backup, stream_backup
from raftkv.client.client import Client
from raftkv.client.errors import NotApplied, OutcomeUnknown
from raftkv.client.internal import cluster_of
from raftkv.client.runtime.threads import start
from raftkv.common.protocol.metric_table import METRICS
from raftkv.common.system import timed_waits
from raftkv.common.system.progress import TransientLine
from raftkv.common.system.shell import path_problem
from raftkv.common.system.units import show_keys
from raftkv.tools.console.streams import is_terminal
from raftkv.tools.console.words import UsageError
from raftkv.tools.shell.commands.backup_space import check_space
from raftkv.tools.shell.commands.file_names import to_file_name
from raftkv.tools.shell.responses import notify

METRIC: Final = "raftkv_backup_timestamp_seconds"
_BACKLOG_PIECES: Final = 1024
"""The most pieces that wait to be written to standard output. A piece has up to 256 KiB."""


def backup(
    client: Client,
    path: bytes | None = None,
    keep: int = 0,
    metrics: Path | None = None,
    stdout: bool = False,
    compress: bool = False,
) -> str:
    if stdout and (keep or metrics):
        raise UsageError("--keep and --metrics need a path: with --stdout, another program stores the backup")
    if stdout == (path is not None):
        raise UsageError("expected BACKUP path, or BACKUP --stdout")
    if path in (b"-", b"/dev/stdout"):
        raise UsageError("to write the backup to standard output, give --stdout in place of the path")
    return _to_stdout(client, compress) if path is None else _to_file(client, path, keep, metrics, compress)


def _to_stdout(client: Client, compress: bool) -> str:
    if sys.__stdout__ is None or is_terminal(sys.stdout):
        raise UsageError("--stdout needs a pipe or a file, as in: raftkv BACKUP --stdout > backup.raftkv")
    _check_output_is_exclusive()
    try:
        with closing(_Backlog()) as backlog:
            made = _with_progress(partial(stream_backup, cluster_of(client), backlog.add, compress=compress))
        backlog.written.result()
        if (output := _file_of(sys.stdout)) and stat.S_ISREG(output.st_mode):
            os.fsync(sys.stdout.fileno())
    except OSError as error:
        raise NotApplied(f"standard output: {error.strerror}; no backup was made", "FAILED_PRECONDITION") from None
    confirm_backup(cluster_of(client))
    return _summary(made)


def _check_output_is_exclusive() -> None:
    """Raise UsageError if standard output would hold anything but the backup, which would make it unusable."""
    output = _file_of(sys.stdout)
    if output is None or stat.S_ISCHR(output.st_mode):  # such as /dev/null
        return
    errors = _file_of(sys.stderr)
    # On Windows, all pipes have the inode number 0.
    if errors is not None and output.st_ino and os.path.samestat(output, errors):
        raise UsageError(
            "stderr goes to the same place as --stdout, so messages would damage the backup: redirect it elsewhere, "
            "as in `> FILE 2> LOG`"
        )
    if stat.S_ISREG(output.st_mode) and output.st_size:
        raise UsageError("the file for --stdout is not empty: write a new one, with > and not >>")


def _file_of(stream: TextIO | None) -> os.stat_result | None:
    """Return the status of a stream's file; None if the stream is closed or has no descriptor."""
    with suppress(OSError, ValueError):
        return None if stream is None else os.fstat(stream.fileno())
    return None


class _Backlog:
    """Writes to standard output on a thread of its own. A node closes a connection that is not read for 20 s, and the
    pipe's reader may pause for longer, to ask for a passphrase or to upload a chunk."""

    def __init__(self) -> None:
        self._pieces: SimpleQueue[bytes | None] = SimpleQueue()
        self.written = start(self._write_all)

    def add(self, piece: bytes) -> None:
        """Queue a piece for writing. Raises OSError if an earlier piece could not be written."""
        while self._pieces.qsize() >= _BACKLOG_PIECES and not self.written.done():
            timed_waits.is_done(self.written, 0.01)
        if self.written.done():
            self.written.result()
        self._pieces.put(piece)

    def close(self) -> None:
        self._pieces.put(None)

    def _write_all(self) -> None:
        while (piece := self._pieces.get()) is not None:
            _write_unbuffered(piece)


def _write_unbuffered(data: bytes) -> None:
    """Write all of the data to standard output, bypassing its buffer.

    Python flushes that buffer at exit, which would fail again after an error, or wait for a reader that hangs.
    """
    out = getattr(sys.stdout.buffer, "raw", sys.stdout.buffer)
    rest = memoryview(data)
    while rest:
        if written := out.write(rest):
            rest = rest[written:]
        else:  # the pipe is non-blocking, and full
            select.select([], [out], [])


def _summary(made: BackupInfo) -> str:
    return f"OK: {show_keys(made.keys)}, as of log entry {made.last_index}, in {made.size} bytes"


def _to_file(client: Client, path: bytes, keep: int, metrics: Path | None, compress: bool) -> str:
    place = os.path.expanduser(to_file_name(path))
    is_directory = os.path.isdir(place)
    if keep and not is_directory:
        raise UsageError(f"--keep needs a directory, and {place} is none: make it first")
    displaced: dict[Path, int] = {}
    made = _with_progress(partial(_leaving_space, client, place, keep, compress, displaced))
    text = _summary(made)
    try:
        for old in earlier_backups(made)[keep - 1 :] if keep else ():
            old.unlink(missing_ok=True)
        for old in [each for each, space in displaced.items() if made.size > space and each.exists()]:
            old.unlink(missing_ok=True)
            notify(f"warning: deleted {old} early, to leave a node room on this file system; free some space")
        if metrics:
            _write_metrics(metrics)
    except OSError as error:
        problem = f"{error.filename or metrics}: {error.strerror}"
        raise OutcomeUnknown(f"{problem}; the backup {made.path} is complete", "FAILED_PRECONDITION") from None
    return f"{text}: {made.path}" if is_directory or compress else text


def _leaving_space(
    client: Client,
    place: str,
    keep: int,
    compress: bool,
    displaced: dict[Path, int],
    progress: Progress,
    saving: Progress,
) -> BackupInfo:
    """Make a backup if it leaves the nodes enough space. The result of `check_space` is added to `displaced`."""
    directory = place if os.path.isdir(place) else os.path.dirname(os.path.abspath(place))
    is_checked = False

    def check_first(done: int, size: int) -> None:
        nonlocal is_checked
        if size and not is_checked:
            is_checked = True
            displaced.update(check_space(cluster_of(client), directory, size, keep))
        progress(done, size)

    return make_backup(cluster_of(client), place, check_first, saving, compress=compress)


def metrics_file(text: str) -> Path:
    """Parse the value of --metrics. Requiring the suffix .prom also keeps a typo from overwriting a backup."""
    if not text.endswith(".prom"):
        raise ValueError("name a file that ends with .prom, as the node exporter requires")
    if problem := path_problem(text):
        raise ValueError(problem)
    return Path(os.path.expanduser(text))


def _write_metrics(path: Path) -> None:
    part = path.with_suffix(".prom.part")  # the exporter must not see half a file
    head = f"# HELP {METRIC} {METRICS[METRIC].help}\n# TYPE {METRIC} {METRICS[METRIC].kind}"
    part.write_bytes(f"{head}\n{METRIC} {time.time():.0f}\n".encode())
    part.replace(path)


def _with_progress(make: Callable[[Progress, Progress], BackupInfo]) -> BackupInfo:
    with closing(TransientLine(sys.stderr)) as line:
        saved = ""

        def show(done: int, size: int) -> None:
            received = f"{100 * done // size}% of {size / (1 << 20):.1f} MiB" if size else ""
            line.show(received or f"the leader saves its state{saved}")

        def show_saving(done: int, size: int) -> None:
            nonlocal saved
            saved = f": {100 * done // size}%"
            show(0, 0)

        return make(show, show_saving)
