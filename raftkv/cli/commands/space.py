"""The commands QUOTA and DELPREFIX."""

from __future__ import annotations

from raftkv.cli.words import UsageError, to_text
from raftkv.client.client import Client
from raftkv.client.keys.space import Quota


def quota(client: Client, prefix: bytes = b"", *size: bytes, evict: bool = False) -> str | list[Quota]:
    """The size may be two words, as in `64 MiB`."""
    if not size:
        if evict:
            raise UsageError("expected QUOTA prefix size --evict")
        return [each for each in client.quotas() if each.prefix.startswith(prefix) or prefix.startswith(each.prefix)]
    text = to_text(b" ".join(size))
    client.set_quota(prefix, None if text.lower() == "none" else text, evict)
    return "OK"


def delete_prefix(client: Client, prefix: bytes = b"", all: bool = False) -> int:
    """An empty prefix may come from a script's unset variable, so deleting everything takes an option."""
    if all == bool(prefix):
        raise UsageError("expected DELPREFIX prefix, or DELPREFIX --all to delete every key")
    return client.delete_prefix(prefix)
