"""The names by which an evicting quota recognizes keys that it must not evict. docs/operating/sizing.md lists them.

These rules are part of the state machine: members would diverge if one changed. Don't add to them either. A name is
only a guess at what a key is for, so DOCTOR and the adapters instead warn of task data under an evicting quota.
"""

from typing import Final

from raftkv.common.protocol.lock_keys import DONE_MARK, SCHEDULE_MARK
from raftkv.common.protocol.queue_keys import IN_QUEUES, split_key

CELERY_PREFIX: Final = b"celery/"
DJANGO_TASKS_PREFIX: Final = b"django/tasks/"
"""The adapters' default prefixes. If an adapter uses another prefix, eviction spares only the queues themselves."""

_CELERY_PIECES: Final = CELERY_PREFIX + b"pieces/"
_DJANGO_RECORDS: Final = DJANGO_TASKS_PREFIX + b"results/"
_TASK_DATA: Final = _DJANGO_RECORDS, _CELERY_PIECES
"""The prefixes of the keys that hold the data of Django's tasks and of Celery's large messages. The jobs in the queues
only point to these keys."""
_MARKS: Final = DONE_MARK, SCHEDULE_MARK
SPARED_PARTS: Final = IN_QUEUES, DONE_MARK, SCHEDULE_MARK, _DJANGO_RECORDS, _CELERY_PIECES
"""Each key that is spared by its name contains one of these."""
SPARED_KINDS: Final = (
    "jobs, locks and other keys with a lease, the markers of run_once and every, Celery's large messages, "
    "and Django's unfinished tasks"
)


def may_be_spared(key: bytes) -> bool:
    """Whether the key may be spared, judged by its name alone, so that the value need not be copied. True for each key
    for which `is_spared` is true."""
    return key.startswith(_TASK_DATA) or key.find(IN_QUEUES) >= 0 or key.endswith(_MARKS)


def is_spared(key: bytes, value: bytes, has_ttl: bool) -> bool:
    if key.startswith(_TASK_DATA):
        return not (key.startswith(_DJANGO_RECORDS) and has_ttl)  # only a finished task has a time to live
    if split_key(key)[1]:
        return True
    # A cached URL may end like a marker, but the value of a marker is empty or a hexadecimal id.
    return key.endswith(_MARKS) and not value.strip(b"0123456789abcdef")


def overlaps(quota_prefix: bytes, prefix: bytes) -> bool:
    """Whether a quota covers some of the keys that begin with `prefix`."""
    return prefix.startswith(quota_prefix) or quota_prefix.startswith(prefix)
