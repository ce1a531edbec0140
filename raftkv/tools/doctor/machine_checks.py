"""Checks whether the members' memory and disks are large enough for the data and for the limits."""

from collections.abc import Iterator
from typing import Final

from raftkv.common.protocol.shortages import (
    COPIES_ON_DISK,
    describe_shortage,
)
from raftkv.common.system.units import show_bytes
from raftkv.server.config.budget import Memory
from raftkv.server.config.memory import EXCESS_ADVICE, describe_excess, memory_needed
from raftkv.tools.doctor.report import Finding, sentence
from raftkv.tools.doctor.view import ExaminedCluster, ExaminedMember

_USABLE_MEMORY: Final = 0.9
"""The share of the needed memory that counts as enough, since a machine reports less than its nominal memory."""


def check_member_sizes(view: ExaminedCluster) -> Iterator[Finding]:
    """Report members whose memory or disk is too small for the data.

    This asks the leader, which also remembers the budget of a member that has since run out of memory.
    """
    if view.leader is None:
        return
    size = view.leader.reply.state_bytes + view.leader.metric("raftkv_history_bytes")
    for id, resource in sorted(view.leader.shortage("raftkv_member_too_small").items()):
        yield Finding.of(
            "member_too_small",
            f"{describe_shortage({id: resource})} is too small for the {show_bytes(size)} of keys and history, so "
            "that member may stop",
            "Give it more, or delete keys. The default limits protect only a majority, and do not delete data.",
            [id],
        )


def _memory_of(member: ExaminedMember) -> Memory:
    deployment = member.reply.examination.deployment
    return Memory(deployment.memory_bytes, 0 if deployment.is_in_container else deployment.memory_bytes)


def check_containers(view: ExaminedCluster) -> Iterator[Finding]:
    """Report members whose configured limits do not fit into their container's memory.

    Outside a container, only `check_limits` reports this: a machine may have swap space, and the data may never
    reach the limits.
    """
    for member in view.responding:
        if member.reply.examination.deployment.is_in_container:
            yield from _check_set_limits(member)


def _check_set_limits(member: ExaminedMember) -> Iterator[Finding]:
    if excess := describe_excess(_memory_of(member), member.setting, lambda key: not member.derives(key)):
        yield Finding.of("small_memory", f"{member.name} {excess}", sentence(EXCESS_ADVICE), [member.id])


def check_limits(view: ExaminedCluster) -> Iterator[Finding]:
    """Report a store whose limits would not fit into a member's memory or disk, or that has no limit or a lowered one.

    Only `DOCTOR --production` runs this check.
    """
    leader = view.leader
    if leader is not None and not leader.reply.quota_bytes:
        problem = "the store has no limit, so it can grow until the nodes run out of memory"
        yield Finding.of("no_state_limit", problem, "Set MAX_STATE_BYTES on all members.")
    if leader is not None and leader.derives("MAX_STATE_BYTES"):
        yield from _check_lowered_limit(view, leader)
    for member in view.responding:
        is_reported = member.reply.examination.deployment.is_in_container and any(_check_set_limits(member))
        if not (member.derives("MAX_STATE_BYTES") or member.derives("MAX_HISTORY_BYTES")):
            yield from () if is_reported else _check_memory(member)
        elif not is_reported:
            yield from _check_set_limits(member)
        yield from _check_disk(member)


def _check_lowered_limit(view: ExaminedCluster, leader: ExaminedMember) -> Iterator[Finding]:
    shortage = leader.shortage("raftkv_state_limited_by")
    limit = leader.reply.quota_bytes
    if shortage and limit < leader.setting("MAX_STATE_BYTES"):
        sizes = [
            each.reply.examination.deployment.memory_bytes
            for each in view.responding
            if shortage.get(each.id) == "memory"
        ]
        memory = f" (the smallest has {show_bytes(min(sizes))} of memory)" if sizes else ""
        yield Finding.of(
            "lowered_limit",
            f"the store holds {show_bytes(limit)}, since no more fits {describe_shortage(shortage)}{memory}",
            "If the data may outgrow that, use larger machines.",
        )


def _check_memory(member: ExaminedMember) -> Iterator[Finding]:
    """Report a member whose memory is too small for a full store, by the formula in docs/operating/sizing.md."""
    history = member.setting("MAX_HISTORY_BYTES")
    unsent = member.setting("MAX_UNSENT_BYTES")
    needed = memory_needed(member.reply.quota_bytes, history, unsent)
    if 0 < (memory := member.reply.examination.deployment.memory_bytes) < _USABLE_MEMORY * needed:
        problem = f"{member.name} has {show_bytes(memory)} of memory, but a full store needs {show_bytes(needed)}"
        advice = _advice("MAX_STATE_BYTES, MAX_HISTORY_BYTES and MAX_UNSENT_BYTES")
        yield Finding.of("small_memory", problem, advice, [member.id])


def _check_disk(member: ExaminedMember) -> Iterator[Finding]:
    limits = {"MAX_STATE_BYTES": member.reply.quota_bytes, "MAX_HISTORY_BYTES": member.setting("MAX_HISTORY_BYTES")}
    limits = {key: size for key, size in limits.items() if not member.derives(key)}
    needed = COPIES_ON_DISK * sum(limits.values())
    if 0 < (size := member.metric("raftkv_disk_size_bytes")) < needed:
        problem = f"{member.name} has a disk of {show_bytes(size)}, but a full store needs over {show_bytes(needed)}"
        yield Finding.of("small_disk", problem, _advice(" and ".join(limits)), [member.id])


def _advice(settings: str) -> str:
    return f"Give the node more, or lower {settings} (raftkv setup DIR --memory SIZE)."
