"""Warns if the data of tasks lies under an evicting quota, and refuses a value that would empty one."""

import time
from contextlib import suppress
from typing import Final
from weakref import WeakKeyDictionary

from raftkv import Client, Error
from raftkv.client.internal import can_pass, is_spared, quote_bytes
from raftkv.contrib.common import warn_once

_CHECK_S: Final = 60.0
"""How often `warn_of_eviction` reads the quotas again, since one may be set while the program runs."""
_KEY_BYTES: Final = 200
"""What a quota counts for a key with a time to live, beyond its name and its value."""
_next_checks: Final[WeakKeyDictionary[Client, dict[tuple[str, ...], float]]] = WeakKeyDictionary()


def warn_of_eviction(client: Client, prefix: str, *folders: str) -> None:
    """Warn if an evicting quota covers one of these folders of the prefix. Call this after a call that has succeeded,
    so that an outage costs no second timeout."""
    times = _next_checks.setdefault(client, {})
    now = time.monotonic()
    if now < times.get(data := (prefix, *folders), now):
        return
    times[data] = now + _CHECK_S
    with suppress(Error):  # a warning is not worth a failed call
        for evicting in [quota.prefix for quota in client.quotas() if quota.evict]:
            name = evicting.decode(errors="surrogateescape")
            if any(name.startswith(prefix + each) or (prefix + each).startswith(name) for each in folders):
                warn_once(
                    f"the evicting quota on {name!r} can delete data of the tasks under {prefix!r}: keep such quotas "
                    f"to the prefixes of caches, and remove this one with {removal_command(evicting)}"
                )


def removal_command(prefix: bytes) -> str:
    """Return the command that removes the quota on this prefix, for a message."""
    if can_pass(prefix):
        return f"`raftkv QUOTA {quote_bytes(prefix)} none`"
    return f"`client.set_quota({prefix!r}, None)`"


def check_pieces_fit(client: Client, keys: list[bytes], size: int) -> None:
    """Raise ValueError if these keys, with `size` bytes of values in all, would evict each other. The leader can't
    detect this, since each key is written in a transaction of its own."""
    size += sum(len(key) + _KEY_BYTES for key in keys)
    with suppress(Error):  # the write that follows reports an outage
        for quota in client.quotas() if keys and not is_spared(keys[0], b"", True) else ():
            if quota.evict and keys[0].startswith(quota.prefix) and size > quota.max_bytes:
                raise ValueError(
                    f"a message or result of {size:,} bytes is larger than the evicting quota on "
                    f"{quota.prefix.decode(errors='surrogateescape')!r}: raise or remove that quota"
                )
