"""The commands QUOTA and DELPREFIX."""

from __future__ import annotations

import sys

from raftkv.cli.words import UsageError, to_text
from raftkv.client.client import Client
from raftkv.client.keys.space import Quota
from raftkv.protocol.units import parse_bytes, show_bytes


def quota(client: Client, prefix: bytes = b"", *size: bytes, evict: bool = False) -> str | list[Quota]:
    """The size may be two words, as in `64 MiB`."""
    if not size:
        if evict:
            raise UsageError("expected QUOTA prefix size --evict")
        return [each for each in client.quotas() if each.prefix.startswith(prefix) or prefix.startswith(each.prefix)]
    text = to_text(b" ".join(size))
    if text.lower() == "none":
        client.set_quota(prefix, None)
        return "OK"
    has_evicted = not evict and any(each.prefix == prefix and each.evict for each in client.quotas())
    client.set_quota(prefix, text, evict)
    if has_evicted:
        print("warning: the prefix no longer evicts; to keep evicting, repeat this with --evict", file=sys.stderr)
    leader = client._cluster.search.leader
    if leader and leader.status and 0 < (limit := leader.status.quota_bytes) < parse_bytes(text):
        problem = f"the quota is above MAX_STATE_BYTES ({show_bytes(limit)}), so the prefix can fill the store"
        print(f"warning: {problem}; choose a smaller size", file=sys.stderr)
    return "OK"


def delete_prefix(client: Client, prefix: bytes = b"", all: bool = False) -> int:
    """An empty prefix may come from a script's unset variable, so deleting everything takes an option."""
    if all == bool(prefix):
        raise UsageError("expected DELPREFIX prefix, or DELPREFIX --all to delete every key")
    return client.delete_prefix(prefix)
