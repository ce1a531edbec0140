"""The commands QUOTA and DELPREFIX."""

__lazy_modules__ = ["raftkv.client.keys.space", "raftkv.client.store"]

import sys

from raftkv.client.client import Client
from raftkv.client.errors import Error, NotApplied
from raftkv.client.internal import cluster_of, run_on_store
from raftkv.client.keys.space import (
    Quota,
    before_deletion,
    checked_size,
    delete_in_steps,
    describe_revision,
    exceeds_history,
    is_undoable,
)
from raftkv.client.store import RemoteStore
from raftkv.common.protocol.key_ranges import describe_keys, prefix_range, quoted
from raftkv.common.system import shell
from raftkv.common.system.progress import counting
from raftkv.common.system.units import parse_bytes, show_bytes, show_keys
from raftkv.tools.console.words import UsageError, to_text
from raftkv.tools.shell.responses import notify
from raftkv.wire.raft_pb2 import BeforeDeletionRequest, BeforeDeletionResponse


def quota(client: Client, prefix: bytes = b"", *size: bytes, evict: bool = False) -> str | list[Quota]:
    """Run QUOTA: set or remove a quota, or without a size list the quotas.

    The size may be two words, as in `64 MiB`.
    """
    if not size:
        if evict:
            raise UsageError("expected QUOTA prefix size --evict")
        return [each for each in client.quotas() if each.prefix.startswith(prefix) or prefix.startswith(each.prefix)]
    text = to_text(b" ".join(size))
    if text.lower() == "none":
        client.set_quota(prefix, None)
        return "OK"
    has_evicted = not evict and any(each.prefix == prefix and each.evict for each in client.quotas())
    if eviction := preview_quota(client, prefix, *size, evict=evict):
        notify(f"{eviction}; {describe_revision(_ask_before_deletion(client, prefix))}")
    client.set_quota(prefix, text, evict)
    if has_evicted:
        print("warning: the prefix no longer evicts; to keep evicting, repeat this with --evict", file=sys.stderr)
    leader = cluster_of(client).search.leader
    if leader and leader.status and 0 < (limit := leader.status.quota_bytes) < parse_bytes(text):
        problem = f"the quota is above the {show_bytes(limit)} that MAX_STATE_BYTES and the machines allow"
        print(f"warning: {problem}, so the prefix can fill the store; choose a smaller size", file=sys.stderr)
    return "OK"


def preview_quota(client: Client, prefix: bytes = b"", *size: bytes, evict: bool = False) -> str:
    """Describe how much QUOTA would delete at once. It deletes less if locks and jobs alone exceed the quota."""
    text = to_text(b" ".join(size))
    if not (evict and prefix and size) or text.lower() == "none":
        return ""
    limit = checked_size(text)
    used = _size_of(client, prefix)
    if used is None:
        return f"the size of {quoted(prefix)} is not known, and this quota deletes all beyond {show_bytes(limit)}"
    if used <= limit:
        return ""
    before = _ask_before_deletion(client, prefix)
    excess = used - limit
    keys = -(-before.keys * excess // used)
    amount = f"{show_bytes(excess)} of the {show_bytes(used)} under {quoted(prefix)}"
    count = f"about {keys} of {show_keys(before.keys)}"
    return f"this quota deletes up to {amount}, {count}{_beyond_history(before, keys, excess)}"


def delete_prefix(client: Client, prefix: bytes = b"", all: bool = False) -> int:
    """Run DELPREFIX, and return the number of deleted keys.

    Deleting all keys requires --all, since an empty prefix may come from a script's unset variable.
    """
    if all == bool(prefix):
        raise UsageError("expected DELPREFIX prefix, or DELPREFIX --all to delete every key")
    revision = 0

    async def report(store: RemoteStore, _: bytes, before: BeforeDeletionResponse) -> None:
        nonlocal revision
        revision = before.revision
        can_undo = await is_undoable(store, prefix, before)
        notify(f"deleting {show_keys(before.keys)}; {describe_revision(before, can_undo)}")
        if can_undo:
            notify(f"to undo this: {_export_command(prefix, revision)}, and IMPORT --missing of its output")

    with counting("keys deleted") as progress:
        deleted = run_on_store(client, delete_in_steps, prefix, report, progress)
    if deleted and _is_compacted(client, prefix, revision):
        notify(f"warning: revision {revision} is compacted already, so only an earlier backup has the keys")
    return deleted


def preview_deletion(client: Client, prefix: bytes = b"", all: bool = False) -> str:
    """Say what DELPREFIX would delete."""
    if all == bool(prefix) or not (before := _ask_before_deletion(client, prefix)).keys:
        return ""
    warning = _beyond_history(before, before.keys, _size_of(client, prefix) or 0)
    return f"this deletes {show_keys(before.keys)} ({describe_keys(*prefix_range(prefix))}){warning}"


def _export_command(prefix: bytes, revision: int) -> str:
    word = shell.quote_for_prompt(text) if (text := to_text(prefix)).isprintable() else "PREFIX"
    if text.startswith("-"):
        return f"EXPORT --revision {revision} -- {word}"
    return f"EXPORT {word} --revision {revision}"


def _ask_before_deletion(client: Client, prefix: bytes) -> BeforeDeletionResponse:
    return run_on_store(client, before_deletion, BeforeDeletionRequest(prefix=prefix, only_asks=True))


def _size_of(client: Client, prefix: bytes) -> int | None:
    """Return the size of the keys with this prefix, or None if the leader is too busy to scan them.

    A failed scan raises no error, since it must not prevent the user from freeing space.
    """
    try:
        return client.usage(prefix).size
    except NotApplied as error:
        if error.code not in ("DEADLINE_EXCEEDED", "RESOURCE_EXHAUSTED"):
            raise
        return None


def _beyond_history(before: BeforeDeletionResponse, keys: int, size: int) -> str:
    is_beyond = exceeds_history(before, keys, size)
    return "; the history may not hold so much, so an undo needs a backup" if is_beyond else ""


def _is_compacted(client: Client, prefix: bytes, revision: int) -> bool:
    try:
        client.range(prefix, prefix + b"\1", limit=1, revision=revision)  # any small range of the prefix will do
    except Error as error:
        return error.code == "OUT_OF_RANGE"
    return False
