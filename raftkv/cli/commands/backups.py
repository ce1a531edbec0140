"""The command BACKUP."""

from __future__ import annotations

import os
import sys
import time
from contextlib import closing
from pathlib import Path
from typing import TYPE_CHECKING, Final

from raftkv.cli.arguments import ADMIN
from raftkv.cli.responses import TransientLine, shown_keys
from raftkv.cli.words import UsageError
from raftkv.client.client import Client
from raftkv.client.errors import OutcomeUnknown

if TYPE_CHECKING:
    from raftkv.client.backup_file import BackupInfo

RESTORE: Final = f"{ADMIN} restore makes a new cluster out of a backup"
DETAILS: Final = f"""\
If the path is a directory, the file gets a name with the time. Once the new backup is checked and on disk,
--keep N deletes all but the latest N backups of this cluster there, and --metrics FILE writes the time for Prometheus.
{RESTORE}"""
METRIC: Final = "raftkv_backup_timestamp_seconds"


def backup(client: Client, path: bytes, keep: int = 0, metrics: Path | None = None) -> str:
    from raftkv.client.backup_file import earlier_backups  # here, since it imports the storage, which takes long

    place = os.path.expanduser(os.fsdecode(path))
    is_directory = os.path.isdir(place)
    if keep and not is_directory:
        raise UsageError(f"--keep needs a directory, and {place} is none: make it first")
    made = _with_progress(client, place)
    text = f"OK: {shown_keys(made.keys)}, as of log entry {made.last_index}, in {made.size} bytes"
    try:
        for old in earlier_backups(made)[keep - 1 :] if keep else ():
            old.unlink(missing_ok=True)
        if metrics:
            _write_metrics(metrics)
    except OSError as error:
        problem = f"{error.filename or metrics}: {error.strerror}"
        raise OutcomeUnknown(f"{problem}; the backup {made.path} is complete", "FAILED_PRECONDITION") from None
    return f"{text}: {made.path}" if is_directory else text


def metrics_file(text: str) -> Path:
    """The suffix also keeps a mistyped command from overwriting a backup."""
    if not text.endswith(".prom"):
        raise ValueError("name a file that ends with .prom, as the node exporter requires")
    return Path(os.path.expanduser(text))


def _write_metrics(path: Path) -> None:
    part = path.with_suffix(".prom.part")  # the exporter must not see half a file
    head = f"# HELP {METRIC} When the last backup was completed, in seconds since 1970.\n# TYPE {METRIC} gauge"
    part.write_bytes(f"{head}\n{METRIC} {time.time():.0f}\n".encode())
    part.replace(path)


def _with_progress(client: Client, path: str) -> BackupInfo:
    with closing(TransientLine(sys.stderr)) as line:
        saved = ""

        def show(done: int, size: int) -> None:
            received = f"{100 * done // size}% of {size / (1 << 20):.1f} MiB" if size else ""
            line.show(received or f"the leader saves its state{saved}")

        def show_saving(done: int, size: int) -> None:
            nonlocal saved
            saved = f": {100 * done // size}%"
            show(0, 0)

        return client.backup(path, show, show_saving)
