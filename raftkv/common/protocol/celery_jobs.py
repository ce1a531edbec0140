"""Parses the jobs and keys of contrib/celery, for a node's queue statistics and lease counts, and for the shell's
commands. No result of the state machine depends on this module.
"""

import json
import re
from collections.abc import Callable
from datetime import UTC, datetime
from itertools import islice
from typing import Final
from urllib.parse import quote

from raftkv.common.protocol.client_identity import as_text

TAKES_PER_MOVE: Final = 3
"""Every third time that a job is taken, the worker moves it to the end of its queue instead of running it. That take
does not count as an attempt."""
POINTER: Final = re.compile(rb"\0raftkv pieces ([0-9a-f]{32}) (\d{1,4})")
"""Matches the pointer that is stored in place of a large value. The groups are the random name under which the value's
pieces are stored, and the number of pieces."""
_NAME_BYTES: Final = 32
"""The length of the name in a pointer. The id of the job begins with that name."""
_QUEUES: Final = b"queues/"
_MAX_PREFIXES: Final = 3
"""Limits a node's work for a name that repeats `queues/`."""
_JOB_ID: Final = re.compile(rb"([0-9a-f]{32}(?:~\d+)*)(?:\+(\d{1,9}))?")
"""Matches a job's id. The groups are the original id and, if a worker has moved the job, the number of earlier
attempts. For `~` see `queue_keys.with_revision`."""
_HEADERS: Final = re.compile(rb'"headers": ?(?=\{)')
_MAX_NAME_BYTES: Final = 255
_ETA: Final = re.compile(rb'"eta": ?"([^"]{19,40})"')
_HEADER_BYTES: Final = 32 << 10
"""The headers of a message follow its body, and lie within this many bytes of the message's end."""
_HEARTBEAT_KEY: Final = re.compile(rb"bindings/.*/alive$|sent/[0-9a-f]{32}$")
_SEARCHED_BYTES: Final = 1024
"""How much of a key's end is searched. A key of etcd's API may be as long as a request, and the time of a search can
grow with the square of the length."""


def has_heartbeat_lease(key: bytes) -> bool:
    """Whether the key has a heartbeat lease, which belongs to no client, and which each use renews
    (client/keys/heartbeat_leases.py). A snapshot does not record a lease's kind, so only the key's name tells."""
    return _HEARTBEAT_KEY.search(key, len(key) - _SEARCHED_BYTES) is not None


def chord_counter_of(key: bytes) -> bytes:
    """For the key of a chord's finished part, return the key whose version counts these parts (celery/chords.py). The
    result is empty for any other key."""
    before, marker, rest = key.partition(b"chord-unlock-")
    group, is_part, _ = rest.partition(b"/part/")
    return before + marker + group + b"/count" if is_part else b""


def is_control_queue(name: bytes) -> bool:
    """Whether the queue holds Celery's events, or replies to `celery inspect`. Such a queue often loses its consumer,
    and its messages often expire.
    """
    return name.endswith(b".pidbox") or _QUEUES + b"celeryev." in name


def all_attempts(name: bytes, id: bytes, takes: int) -> int:
    """Return the number of attempts of a job that was taken `takes` times under this id, plus the attempts before a
    worker moved it to this id."""
    moved = _JOB_ID.fullmatch(id) if _QUEUES in name else None
    return int(moved[2]) + takes - takes // TAKES_PER_MOVE if moved and moved[2] else takes


def original_id(name: bytes, id: bytes) -> bytes | None:
    """Return the id that a job had before any worker moved it; None unless the queue and the id look like Celery's."""
    match = _JOB_ID.fullmatch(id) if _QUEUES in name else None
    return match[1] if match else None


def message_name(id: bytes) -> bytes | None:
    """Return the name of the message whose job has this id; None unless the id looks like Celery's."""
    return id[:_NAME_BYTES] if _JOB_ID.match(id) else None


def is_message(value: bytes) -> bool:
    """Whether a job's value is a message of Celery, or the pointer to a large one."""
    return b'"delivery_info"' in value[-_HEADER_BYTES:] or POINTER.fullmatch(value) is not None


def application_prefixes(name: bytes) -> list[bytes]:
    """The key prefixes that an application may have if this queue is one of its queues."""
    return [name[: found.start()] for found in islice(re.finditer(_QUEUES, name), _MAX_PREFIXES)]


def pieces_prefixes(name: bytes) -> list[bytes]:
    """The possible prefixes of the pieces of a queue's large messages; none unless its name looks like Celery's.

    There are several if `queues/` also occurs in the application's key prefix, or in its own name for the queue.
    """
    return [
        b"%spieces/%s/" % (prefix, quote(name.removeprefix(prefix + _QUEUES), safe="").encode())
        for prefix in application_prefixes(name)
    ]


def piece_keys(prefix: bytes, value: bytes | None, start: int = 0) -> list[bytes]:
    """The keys of a pointer's pieces, from this index on; none for any other value."""
    match = POINTER.fullmatch(value or b"")
    return [b"%s%s/%d" % (prefix, match[1], number) for number in range(int(match[2]))[start:]] if match else []


def eta_of(name: bytes, value: bytes, get: Callable[[bytes], bytes | None]) -> float:
    """When the countdown of a task ends, in seconds since 1970; 0 if it has none. `get` returns a key's value."""
    if not (found := _ETA.search(_end_of_message(name, value, get))):
        return 0
    try:
        eta = datetime.fromisoformat(found[1].decode())
    except ValueError:
        return 0
    return eta.replace(tzinfo=eta.tzinfo or UTC).timestamp()


def task_of(name: bytes, value: bytes, get: Callable[[bytes], bytes | None]) -> tuple[str, str] | None:
    """Return a task's name and id as printable text; None if the job is not a task. `get` returns a key's value."""
    end = _end_of_message(name, value, get)
    if not (found := _HEADERS.search(end)):
        return None
    try:
        headers, _ = json.JSONDecoder().raw_decode(end[found.end() :].decode())
        return as_text(headers["task"].encode(), _MAX_NAME_BYTES), as_text(headers["id"].encode(), _MAX_NAME_BYTES)
    except ValueError, KeyError, AttributeError, RecursionError:
        return None


def _end_of_message(name: bytes, value: bytes, get: Callable[[bytes], bytes | None]) -> bytes:
    """Return the part of a message that has its headers; empty if the job is not Celery's."""
    if _QUEUES not in name:
        return b""
    if POINTER.fullmatch(value):
        pieces = [key for prefix in pieces_prefixes(name) for key in piece_keys(prefix, value, -2)]
        value = b"".join([get(key) or b"" for key in pieces])
    return value[-_HEADER_BYTES:] if is_message(value) else b""
