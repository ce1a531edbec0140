"""Checks whether a member is out of connections, open files, streams, watches or leases, or nearly so."""

from collections.abc import Iterator
from typing import Final

from raftkv.client.failures import AT_LIMIT
from raftkv.common.protocol.client_limits import CLIENT_LIMITS, LEASES_FIX_WITHOUT_MEMORY
from raftkv.tools.doctor.report import Finding, sentence
from raftkv.tools.doctor.view import ExaminedCluster, ExaminedMember

_FULL: Final = 0.8


def check_admission(view: ExaminedCluster) -> Iterator[Finding]:
    """Report members that are at a limit, and therefore refuse DOCTOR's own connection."""
    for member in view.silent:
        if name := AT_LIMIT.get(member.failure.kind):
            problem = f"{member.name} runs, but refuses new clients: {member.error}"
            ids = [member.id] if member.id else []
            yield Finding.of("limit_reached", problem, sentence(CLIENT_LIMITS[name].fix), ids)


def check_client_limits(view: ExaminedCluster) -> Iterator[Finding]:
    lacks_memory = "memory" in view.newest.shortage("raftkv_state_limited_by").values()
    for name, (what, usual_fix) in CLIENT_LIMITS.items():
        fix = LEASES_FIX_WITHOUT_MEMORY if name == "leases" and lacks_memory else usual_fix
        for member in [view.newest] if name == "leases" else view.responding:  # all members have the same leases
            used, limit = _usage(member, name)
            figures = f"it has {used:.0f} of {limit:.0f}"
            if member.metric("raftkv_limit_reached", limit=name):
                problem = f"{member.name} has refused clients at its limit of {what} in the last minute"
                problem += f"; {figures}" if used else ""
                yield Finding.of("limit_reached", problem, sentence(fix), [member.id])
            elif 0 < _FULL * limit < used:
                problem = f"{member.name} uses {100 * used / limit:.0f}% of its limit of {what}: {figures}"
                yield Finding.of("limit_near", problem, sentence(fix), [member.id])


def _usage(member: ExaminedMember, name: str) -> tuple[float, float]:
    if name == "open_files":
        return member.metric("process_open_fds"), member.metric("process_max_fds")
    return member.metric("raftkv_limit_used", limit=name), member.metric("raftkv_limit_max", limit=name)
