"""Reads the keys of an old revision or of a backup, and chooses those that are safe to write again."""

__lazy_modules__ = ["raftkv.core.state.machine", "raftkv.server.services.kv.undo", "raftkv.tools.datadir.backup_source"]

import os
import time
from collections import Counter
from collections.abc import Iterable, Iterator
from pathlib import Path
from typing import Final

from raftkv.client.client import Client
from raftkv.client.errors import NOT_READ, NotApplied
from raftkv.client.internal import run_on_store
from raftkv.client.store import RemoteStore
from raftkv.common.protocol.key_ranges import prefix_range
from raftkv.common.protocol.queue_keys import split_key
from raftkv.common.protocol.revisions import from_etcd
from raftkv.common.protocol.started_marks import is_started_hold
from raftkv.common.system.units import show_keys
from raftkv.core.state.machine import FrozenState
from raftkv.server.services.kv.undo import old_key, why_unreadable
from raftkv.tools.console.program import Failed
from raftkv.tools.console.words import UsageError
from raftkv.tools.datadir.backup_source import read_source
from raftkv.tools.shell.commands.export_lines import ExportedKey
from raftkv.tools.shell.responses import notify
from raftkv.wire.raft_pb2 import OldKey, OldKeysRequest

_REASONS: Final = {OldKey.LEASED: "of locks and other holders of leases", OldKey.EXPIRED: "whose time to live is over"}
_OF_JOBS: Final = "of jobs (--jobs includes them)"

type OldKeyAt = tuple[OldKey, float]
"""A key, and the time from which its `ttl` counts, in seconds since the epoch."""


def from_history(client: Client, prefix: bytes, revision: int) -> Iterator[OldKeyAt]:
    start, end = prefix_range(prefix)
    return _read_old_keys(client, OldKeysRequest(key=start, range_end=end, revision=revision))


def _read_old_keys(client: Client, request: OldKeysRequest) -> Iterator[OldKeyAt]:
    """Yield the keys of all pages of the request. This advances `request.key` past each page."""
    while True:
        page = run_on_store(client, RemoteStore.old_keys, request)
        read_at = time.time()
        yield from ((key, read_at) for key in page.keys)
        if not page.more:
            return
        request.key = page.keys[-1].key + b"\0"


def live_keys(client: Client, first: bytes, last: bytes, revision: int) -> dict[bytes, ExportedKey]:
    """Return the keys from `first` to `last` that had a time to live at the revision.

    Later changes of the keys are ignored. Locks and expired keys are omitted.
    """
    keys = _read_old_keys(client, OldKeysRequest(key=first, range_end=last + b"\0", revision=revision))
    return {each.key: _exported(each, read_at) for each, read_at in keys if each.ttl}


def from_backup(path: Path, prefix: bytes, revision: int | None) -> Iterator[OldKeyAt]:
    state = _read_state(path)
    items = iter(sorted(item for part in state.records.parts for item in part.items() if item[0].startswith(prefix)))
    if revision is not None:
        if problem := why_unreadable(state, revision):
            raise NotApplied(f"{path}: {problem}; {NOT_READ}", "OUT_OF_RANGE")
        start, end = prefix_range(prefix)
        items = state.history.changes_in_range(from_etcd(revision), start, None if end == b"\0" else end).undo(items)
    # Count the time since the backup as the first leader after a restore would.
    time_ms = state.time_ms
    now = time.time()
    ahead_ms = int(1000 * now) - state.time_ms
    clock = state.clock.at_new_term(time_ms, state.revision).at_entry(ahead_ms, ahead_ms, state.revision, 0)
    return ((old_key(key, record, state.leases, clock, time_ms), now) for key, record in items)


def _read_state(path: Path) -> FrozenState:
    if os.path.exists(path) and not (os.path.isfile(path) or os.path.isdir(path)):
        raise UsageError(f"{path} is not a regular file: save the backup in one first")
    try:
        backup = read_source(str(path), lambda step, done, total: None)
    except Failed as error:
        raise NotApplied(f"{error}; {NOT_READ}", "FAILED_PRECONDITION") from None
    # The warnings about etcd's files concern only a restore into a new cluster.
    for warning in () if backup.is_from_etcd else backup.warnings:
        notify(f"warning: {warning}")
    return backup.state


def restorable(keys: Iterable[OldKeyAt], with_jobs: bool) -> Iterator[ExportedKey]:
    """Yield the keys that are safe to write again, and say at the end what was left out."""
    count = 0
    left_out = Counter[str]()
    for each, read_at in keys:
        is_live = each.state == OldKey.LIVE or (with_jobs and is_started_hold(each.key, each.value))
        if not is_live or (split_key(each.key)[1] and not with_jobs):
            left_out[_REASONS.get(each.state, _OF_JOBS)] += 1
        else:
            count += 1
            yield _exported(each, read_at)
    reasons = ", ".join(f"{show_keys(number)} {reason}" for reason, number in sorted(left_out.items()))
    notify(f"found {show_keys(count)} to export; left out: {reasons or 'none'}")


def _exported(old: OldKey, read_at: float) -> ExportedKey:
    if not old.ttl:
        return ExportedKey(old.key, old.value, old.create_revision)
    seconds = old.ttl - 1  # `old.ttl` is rounded up, but an export rounds down
    return ExportedKey(old.key, old.value, old.create_revision, max(seconds, 1), read_at + seconds)
