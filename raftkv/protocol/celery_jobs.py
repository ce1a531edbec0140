"""What a node knows of the jobs and keys of contrib/celery, for its figures of a queue and its count of leases. No
result of the state machine depends on it."""

from __future__ import annotations

import re
from collections.abc import Callable
from datetime import datetime, timezone
from typing import Final
from urllib.parse import quote

TAKES_PER_MOVE: Final = 3
"""Every third take moves the job instead of running it, and so does not count as an attempt."""
POINTER: Final = re.compile(rb"\0raftkv pieces ([0-9a-f]{32}) (\d{1,4})")
"""Takes the place of a large value: the name and the number of its pieces."""
_QUEUES: Final = b"queues/"
_MOVED: Final = re.compile(rb"[0-9a-f]{32}\+(\d{1,9})")
_ETA: Final = re.compile(rb'"eta": ?"([^"]{19,40})"')
_HEADER_BYTES: Final = 32 << 10
"""The headers of a message follow its body, within so many bytes of its end."""
_SIGN_OF_LIFE_KEY: Final = re.compile(rb"bindings/.*/alive$|sent/[0-9a-f]{32}$")
_SEARCHED_BYTES: Final = 1024
"""A key of etcd's API may be as long as a request, and the time of a search can grow with the square."""


def is_sign_of_life(key: bytes) -> bool:
    """Whether the key's lease is a sign of life. A snapshot lacks those leases' mark, so only the name tells."""
    return _SIGN_OF_LIFE_KEY.search(key, len(key) - _SEARCHED_BYTES) is not None


def is_control_queue(name: bytes) -> bool:
    """Replies to `celery inspect`, and events. In ordinary use, their reader leaves and they expire."""
    return name.endswith(b".pidbox") or _QUEUES + b"celeryev." in name


def all_attempts(name: bytes, id: bytes, takes: int) -> int:
    """The attempts of a job that was taken so often, including those before a worker moved it to a new id."""
    moved = _MOVED.fullmatch(id) if _QUEUES in name else None
    return int(moved[1]) + takes - takes // TAKES_PER_MOVE if moved else takes


def piece_keys(prefix: bytes, value: bytes | None, start: int = 0) -> list[bytes]:
    """The keys of a pointer's pieces, from this index on; none for any other value."""
    match = POINTER.fullmatch(value or b"")
    return [b"%s%s/%d" % (prefix, match[1], number) for number in range(int(match[2]))[start:]] if match else []


def eta_of(name: bytes, value: bytes, get: Callable[[bytes], bytes | None]) -> float:
    """When the countdown of a task ends, in seconds since 1970; 0 if it has none. `get` returns a key's value."""
    prefix, is_found, queue = name.partition(_QUEUES)
    if not is_found:
        return 0
    if pieces := piece_keys(b"%spieces/%s/" % (prefix, quote(queue, safe="").encode()), value, -2):
        value = b"".join([get(key) or b"" for key in pieces])
    end = value[-_HEADER_BYTES:]
    if b'"delivery_info"' not in end or not (found := _ETA.search(end)):
        return 0
    try:
        eta = datetime.fromisoformat(found[1].decode())
    except ValueError:
        return 0
    return eta.replace(tzinfo=eta.tzinfo or timezone.utc).timestamp()
