"""Checks whether the store or a quota is nearly full and what takes the space, and whether a quota may evict tasks."""

import re
from collections.abc import Iterator
from contextlib import suppress
from typing import Final

from raftkv.client.errors import Error
from raftkv.common.protocol.key_ranges import quoted
from raftkv.common.protocol.shortages import (
    NEARLY_FULL,
    RESTART_FIX,
    describe_shortage,
    former_limit_fix,
    is_overfull,
    shortage_fix,
)
from raftkv.common.protocol.spared_keys import CELERY_PREFIX, DJANGO_TASKS_PREFIX, overlaps
from raftkv.common.system.units import show_bytes
from raftkv.tools.doctor.finding_table import CRITICAL, WARNING
from raftkv.tools.doctor.report import Finding
from raftkv.tools.doctor.view import ExaminedCluster

_NAMED: Final = 3
_DEPTH: Final = 3
"""The most USAGE scans that `_largest` makes. Three are needed to get from `django/` to one of its caches."""
_TASK_DATA: Final = b"results/", b"pieces/", b"bindings/"
"""The prefixes under which the adapters for Celery and Django keep task data, beside `queues/`."""


def check_state_size(view: ExaminedCluster) -> Iterator[Finding]:
    newest = view.newest.reply
    if newest.quota_bytes and newest.state_bytes > NEARLY_FULL * newest.quota_bytes:
        part = newest.state_bytes / newest.quota_bytes
        limit = "their limit"
        fix = "raise MAX_STATE_BYTES on all members if they have the memory"
        is_derived = view.newest.derives("MAX_STATE_BYTES")
        delete = "Delete keys"
        if shortage := view.newest.shortage("raftkv_state_limited_by"):
            fits = view.newest.metric("raftkv_state_budget_bytes", newest.quota_bytes)
            fix = shortage_fix(shortage, "MAX_STATE_BYTES", is_derived)
            short_of_memory = [each for each in view.responding if shortage.get(each.id) == "memory"]
            size = newest.quota_bytes
            if is_derived and any(each.metric("raftkv_memory_overhead_bytes") for each in short_of_memory):
                fix = RESTART_FIX
            elif is_derived and is_overfull(size, fits):
                size = int(fits)
                part = newest.state_bytes / size
                delete = f"Delete keys until the store holds less than {show_bytes(size)}"
                fix += f"; {former_limit_fix(view.newest.setting('MAX_STATE_BYTES'))}"
            limit = f"the {show_bytes(size)} that fit {describe_shortage(shortage)}"
        elif is_derived and newest.quota_bytes < view.newest.setting("MAX_STATE_BYTES"):
            fix = "start the members that are down, so that the leader learns how much they can hold"
        yield Finding.of(
            "state_full",
            f"keys and values take {100 * part:.0f}% of {limit}, and at 100% writes are refused{_largest(view)}",
            f"USAGE shows which prefixes use the space. {delete}, give a prefix a QUOTA, or {fix}.",
            level=WARNING if round(part, 2) < 1 else CRITICAL,
        )


def check_quotas(view: ExaminedCluster) -> Iterator[Finding]:
    """Report prefixes that are close to their quota.

    Only keys that cannot be evicted count, since a prefix with an evicting quota is meant to be full.
    """
    for prefix, kept in sorted(view.newest.labelled("raftkv_quota_kept_bytes", "prefix").items()):
        limit = view.newest.metric("raftkv_quota_limit_bytes", prefix=prefix)
        if kept > NEARLY_FULL * limit:
            yield Finding.of(
                "quota_full",
                f"{_name_of(view, prefix)} takes {100 * kept / limit:.0f}% of its quota of "
                f"{show_bytes(limit)}, and at 100% writes to it are refused",
                "USAGE shows which prefixes use the space. Delete keys, or raise the limit with QUOTA prefix size.",
                level=WARNING if round(kept / limit, 2) < 1 else CRITICAL,
            )


def check_task_data(view: ExaminedCluster) -> Iterator[Finding]:
    """Report evicting quotas that cover the task data of Celery or Django.

    An adapter with a custom prefix can be recognized only by the names of its queues, while they have jobs.
    """
    if view.client is None or view.leader is None or not view.newest.metric("raftkv_quotas"):
        return
    with suppress(Error):  # other checks report a cluster that does not serve
        evicting = [quota.prefix for quota in view.client.quotas() if quota.evict]
        names = [name.partition(b"queues/") for name in view.client.queues()] if evicting else []
        prefixes = {CELERY_PREFIX, DJANGO_TASKS_PREFIX, *(prefix for prefix, found, _ in names if found)}
        places = [prefix + part for prefix in sorted(prefixes) for part in _TASK_DATA]
        for quota in evicting:
            covered = (max(quota, place, key=len) for place in places if overlaps(quota, place))
            if used := next((place for place in covered if view.client.range(prefix=place, limit=1)), None):
                yield Finding.of(
                    "task_data_evictable",
                    f"the evicting quota of {quoted(quota)} covers task data in {quoted(used)}, so tasks or their "
                    "results may be lost when it is full",
                    "Set that QUOTA again without --evict, or replace it with a quota that covers only the cache's "
                    "prefix.",
                )


def _name_of(view: ExaminedCluster, label: str) -> str:
    """Describe the prefix that a quota's metric label stands for.

    With authentication, the label has only the quota's position in the list that a user with all rights gets.
    """
    if not (position := re.fullmatch(r"\(quota (\d+)\)", label)):
        return f"the prefix {quoted(label.encode())}"
    with suppress(Error, IndexError):
        quotas = view.client.quotas() if view.client and view.leader else []
        if len(quotas) == view.newest.metric("raftkv_quotas"):
            return f"the prefix {quoted(quotas[int(position[1]) - 1].prefix)}"
    return "a prefix"


def _largest(view: ExaminedCluster) -> str:
    """Name the largest prefixes. The largest one is replaced by its parts if one of them has most of its size."""
    if view.client is None or view.leader is None:
        return ""
    parts = []
    with suppress(Error):  # the finding is valid without the names
        parts = view.client.usage(b"").parts
        for _ in range(_DEPTH - 1):
            inner = view.client.usage(parts[0].name).parts if parts and parts[0].keys > 1 else []
            if not inner or 2 * inner[0].size < parts[0].size:
                break
            parts = sorted([*inner, *parts[1:]], key=lambda part: -part.size)
    names = ", ".join(f"{quoted(part.name)} ({show_bytes(part.size)})" for part in parts[:_NAMED])
    return names and f"; the largest are {names}"
