"""The commands EXPORT and IMPORT. export_lines.py has their format, and importing.py writes the keys."""

import os
import sys
import time
from collections.abc import Callable, Iterable, Iterator
from contextlib import AbstractContextManager
from itertools import batched
from pathlib import Path
from typing import Final

from raftkv.client.client import Client
from raftkv.client.internal import run_on_store
from raftkv.client.store import RemoteStore
from raftkv.common.protocol.key_ranges import quoted
from raftkv.common.protocol.started_marks import is_started_hold
from raftkv.common.system.progress import counting
from raftkv.common.system.text_file import NotText
from raftkv.tools.console.arguments import program_name
from raftkv.tools.console.streams import is_terminal
from raftkv.tools.console.words import UsageError
from raftkv.tools.shell.commands.export_lines import ExportedKey, encode_line, parse_lines
from raftkv.tools.shell.commands.file_names import to_file_name
from raftkv.tools.shell.commands.importing import BATCH_BYTES, Import
from raftkv.tools.shell.commands.keys import read_pages
from raftkv.tools.shell.commands.old_keys import OldKeyAt, from_backup, from_history, live_keys, restorable
from raftkv.tools.shell.responses import JsonLines, notify

_LEASES_AT_ONCE: Final = 500
"""The limit of `RemoteStore.times_to_live`."""


def export_keys(
    client: Client, prefix: bytes = b"", revision: int | None = None, backup: Path | None = None, jobs: bool = False
) -> Iterator[JsonLines]:
    is_empty = True
    for lines in _export(client, prefix, revision, backup, jobs):
        is_empty = False
        yield lines
    if is_empty:
        reason = f"no key to export begins with {quoted(prefix)}" if prefix else "there are no keys to export"
        example = f"{program_name()} EXPORT [prefix] > data.jsonl"
        notify(f"warning: {reason}; EXPORT prints the keys, so write a file with: {example}")


def _export(
    client: Client, prefix: bytes, revision: int | None, backup: Path | None, jobs: bool
) -> Iterator[JsonLines]:
    if backup is not None:
        yield from _lines_of(restorable(_counted(from_backup(backup, prefix, revision)), jobs))
    elif revision is not None:
        yield from _lines_of(restorable(_counted(from_history(client, prefix, revision)), jobs))
    elif jobs:
        raise UsageError("--jobs needs --revision or --backup: a plain EXPORT has all keys")
    else:
        with _counting_keys() as progress:
            yield from _export_current(client, prefix, progress)


def _counting_keys() -> AbstractContextManager[Callable[[int], None]]:
    """Show the progress, unless the exported lines appear on the terminal themselves."""
    return counting("keys read", is_wanted=sys.stdout is not None and not is_terminal(sys.stdout))


def _counted(keys: Iterable[OldKeyAt]) -> Iterator[OldKeyAt]:
    with _counting_keys() as progress:
        for count, key in enumerate(keys, 1):
            yield key
            progress(count)


def _export_current(client: Client, prefix: bytes, progress: Callable[[int], None]) -> Iterator[JsonLines]:
    # Lease -> the fields ttl and deadline of its keys, or None if the lease is gone.
    expiries: dict[int, tuple[int | None, float | None] | None] = {0: (None, None)}
    revision = count = 0
    for page in read_pages(client, prefix):
        revision = revision or page.revision
        for leases in batched({entry.lease for entry in page if entry.lease not in expiries}, _LEASES_AT_ONCE):
            for lease, seconds in zip(leases, run_on_store(client, RemoteStore.times_to_live, leases), strict=True):
                expiries[lease] = None if seconds is None else (max(seconds, 1), time.time() + seconds)
        # A key's lease may be gone because the key was overwritten or deleted after the exported revision, although it
        # had not expired. The history has the time to live of such keys.
        unknown = [entry.key for entry in page if expiries[entry.lease] is None]
        former = live_keys(client, unknown[0], unknown[-1], revision) if unknown else {}
        keys = []
        for entry in page:
            # Export the mark of a started job without its lease's expiry.
            if not entry.lease or is_started_hold(entry.key, entry.value):
                keys.append(ExportedKey(entry.key, entry.value, entry.created_revision))
            elif (expiry := expiries[entry.lease]) is not None:
                keys.append(ExportedKey(entry.key, entry.value, entry.created_revision, *expiry))
            elif entry.key in former:
                keys.append(former[entry.key])
        yield from _lines_of(keys)
        count += len(page)
        progress(count)


def _lines_of(keys: Iterable[ExportedKey]) -> Iterator[JsonLines]:
    lines = bytearray()
    for each in keys:
        lines += encode_line(each) + b"\n"
        if len(lines) >= BATCH_BYTES:
            yield JsonLines(lines[:-1])
            lines.clear()
    if lines:
        yield JsonLines(lines[:-1])


def import_keys(client: Client, path: bytes = b"", missing: bool = False) -> str:
    """Check all lines, and then write the keys."""
    name = to_file_name(path)
    if os.path.isdir(os.path.expanduser(name)):
        raise UsageError(f"{name} is a directory: name a file with the output of EXPORT")
    try:
        with counting("lines checked") as progress:
            if name:
                with open(os.path.expanduser(name), "rb") as file:
                    keys = parse_lines(file, progress)
            elif sys.stdin is None or is_terminal(sys.stdin):
                raise UsageError("expected IMPORT path, or the lines of EXPORT on standard input")
            else:
                keys = parse_lines(sys.stdin.buffer, progress)
    except OSError as error:
        raise UsageError(f"{name or 'standard input'}: {error.strerror}") from None
    except NotText as error:
        raise UsageError(f"{name or 'standard input'} {error}") from None
    if not keys:
        return "OK: 0 keys, since the input is empty"
    with counting(f"of {len(keys):,} keys done") as progress:
        return Import(client, missing, len(keys), progress).run(keys)
