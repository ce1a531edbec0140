"""Finds the slow part of a cluster: a member's CPU, its disk, or a network link.

A process that is short of CPU time also measures long syncs and long round trips. So these count as slow only beyond
the member's scheduling delay. A member does not process heartbeats while it syncs, so a slow disk makes a link seem
slow. Distance alone is no problem, and only appears among the figures.

The durations are those of the last five minutes. The syncs of the last ten seconds are also judged by themselves, since
a disk that has just become slow completes too few to stand out among the earlier ones.
"""

import math
import re
from collections.abc import Iterator, Mapping
from typing import Final

from raftkv.common.protocol.metric_table import check_declared
from raftkv.tools.doctor.report import Finding
from raftkv.tools.doctor.view import ExaminedCluster, ExaminedMember

_SYNCS: Final = "etcd_disk_wal_fsync_duration_seconds"
_HEARTBEATS: Final = "etcd_network_peer_round_trip_time_seconds"
_DELAYS: Final = "raftkv_scheduling_delay_seconds"
_MIN_DURATIONS: Final = 100
"""The number of samples from which a histogram counts as slow if more than 1% of them are slow. With fewer samples, a
single slow one would exceed 1%, so the threshold is 50%."""
_FEW_DURATIONS: Final = 8
"""A histogram with fewer samples than this is not judged at all."""
_FEW_LATEST: Final = 3
"""The fewest syncs of the last ten seconds that are judged. They count as slow only if most of them are."""
_STARVED_S: Final = 0.025
"""The scheduling delay above which a member may be short of CPU time. Shorter delays are usual on a busy machine."""
_DISTANT_S: Final = 0.05


class _Histogram:
    def __init__(
        self, member: ExaminedMember, name: str, samples: Mapping[str, float] | None = None, **labels: str
    ) -> None:
        """`samples` has the histogram. By default, these are the member's recent figures."""
        check_declared(name, labels)
        samples = member.recent if samples is None else samples
        label = ",".join(f'{key}="{value}"' for key, value in sorted(labels.items()))
        pattern = re.compile(rf'{name}_bucket{{{label + "," if label else ""}le="([0-9.]+)"}}')
        self._buckets = {float(le[1]): n for key, n in samples.items() if (le := pattern.fullmatch(key))}
        end = f"{{{label}}}" if label else ""
        self.is_reported = f"{name}_count{end}" in samples
        self.count = samples.get(f"{name}_count{end}", 0.0)
        self.mean = samples.get(f"{name}_sum{end}", 0.0) / max(self.count, 1)
        self.usual_limit = max((le for le in self._buckets if le <= member.setting("ELECTION_TIMEOUT") / 5), default=0)

    def quantile(self, share: float) -> float:
        """Return the upper bound of the bucket that contains this quantile, or 0 if there are no samples."""
        limits = [le for le, count in self._buckets.items() if count >= share * self.count]
        return min(limits, default=max(self._buckets, default=0.0)) if self.count else 0.0

    def slow_part(self, allowance: float = 0.0) -> str:
        """Describe the durations that are longer than about a fifth of the election timeout, plus `allowance`. Returns
        an empty text if at most 1% are."""
        if self.count < _FEW_DURATIONS:
            return ""
        return self._describe_slow(allowance, allowed_share=0.01 if self.count >= _MIN_DURATIONS else 0.5)

    def slow_majority(self, allowance: float = 0.0) -> str:
        """Like `slow_part`, but return an empty text unless most durations are long."""
        return self._describe_slow(allowance, allowed_share=0.5) if self.count >= _FEW_LATEST else ""

    def _describe_slow(self, allowance: float, allowed_share: float) -> str:
        limit = min((le for le in self._buckets if le >= self.usual_limit + allowance), default=0.0)
        if not (limit and self.usual_limit):
            return ""
        share = 1 - self._buckets[limit] / self.count
        return f"more than {1000 * limit:g} ms for {100 * share:.0f}%" if round(share, 6) > allowed_share else ""


def _latest_syncs(member: ExaminedMember) -> _Histogram:
    return _Histogram(member, _SYNCS, member.reply.examination.latest)


def _slow_syncs(member: ExaminedMember, allowance: float = 0.0) -> str:
    """Describe the member's slow syncs, as `slow_part` does."""
    return _latest_syncs(member).slow_majority(allowance) or _Histogram(member, _SYNCS).slow_part(allowance)


def _stall_of(member: ExaminedMember) -> float:
    """Return the 99th percentile of the member's scheduling delay in seconds, or 0 if it is no longer than usual."""
    delay = _Histogram(member, _DELAYS).quantile(0.99)
    return delay if delay > _STARVED_S else 0.0


def round_trip(member: ExaminedMember, peer: int) -> float:
    """Return the round-trip time from the member to a peer in seconds, or 0 if it was not measured."""
    return member.metric("raftkv_peer_round_trip_seconds", peer=peer)


def _has_long_syncs(member: ExaminedMember) -> bool:
    syncs = _Histogram(member, _SYNCS)
    return syncs.quantile(0.99) > syncs.usual_limit or bool(_latest_syncs(member).slow_majority())


def _heartbeats(view: ExaminedCluster, member: ExaminedMember) -> tuple[str, str]:
    """Describe the member's slow responses to the leader's heartbeats, as `slow_part` does.

    The first text allows for the network distance. The second also allows for the scheduling delays of both members.
    """
    if (leader := view.leader) is None or _has_long_syncs(leader) or _has_long_syncs(member):
        return "", ""
    responses = _Histogram(leader, _HEARTBEATS, To=str(member.id))
    if not responses.is_reported:
        responses = _Histogram(leader, _HEARTBEATS, To=f"{member.id:x}")  # the leader is `raftkv-etcd`
    distance = round_trip(leader, member.id)
    distance = distance if distance >= _DISTANT_S else 0.0
    return responses.slow_part(distance), responses.slow_part(distance + _stall_of(member) + _stall_of(leader))


def _is_starved(view: ExaminedCluster, member: ExaminedMember) -> bool:
    """Return whether the member is short of CPU time.

    It is if its scheduling delay is often long, or explains why its disk or its responses seem slow.
    """
    if not (stall := _stall_of(member)):
        return False
    delays = _Histogram(member, _DELAYS)
    peers = view.responding if member is view.leader else [member]
    pairs = [(_slow_syncs(member), _slow_syncs(member, stall)), *(_heartbeats(view, peer) for peer in peers)]
    is_frequent = delays.count >= _MIN_DURATIONS and delays.quantile(0.9) > 2 * _STARVED_S
    return is_frequent or any(seems_slow and not is_slow for seems_slow, is_slow in pairs)


def check_processors(view: ExaminedCluster) -> Iterator[Finding]:
    for member in view.responding:
        if _is_starved(view, member):
            yield Finding.of(
                "starved",
                f"{member.name} is short of CPU time: its threads wait up to {_ms(_stall_of(member))} to run",
                "Raise its CPU limit, move other programs away from its machine, or send it fewer requests. Its syncs "
                "and responses seem slow for the same reason. CLIENTS shows which clients send the most requests.",
                [member.id],
            )


def check_disk_speed(view: ExaminedCluster) -> Iterator[Finding]:
    for member in view.responding:
        if slow := _slow_syncs(member, _stall_of(member)):
            yield Finding.of(
                "slow_disk",
                f"{member.name} has a slow disk: {slow} of its syncs",
                "Each write waits until a majority has synced it to disk. Move the data directory to a faster disk, "
                "or move other programs off this disk.",
                [member.id],
            )


def check_response_times(view: ExaminedCluster) -> Iterator[Finding]:
    """Report members that respond slowly to the leader's heartbeats."""
    for member in view.responding:
        if slow := _heartbeats(view, member)[1]:
            yield Finding.of(
                "slow_member",
                f"{member.name} responds to the leader slowly: {slow} of the heartbeats{link_to(view, member)}",
                "Check the network between the two members: a link that is saturated or loses packets delays "
                "heartbeats.",
                [member.id],
            )


def check_lease(view: ExaminedCluster) -> Iterator[Finding]:
    """Report a leader lease that is too short for the round-trip time to a majority.

    A lease begins when heartbeats are sent, and has to last until a majority has responded to the next heartbeats.
    """
    leader = view.leader
    if leader is None or not leader.uses_lease:
        return
    trips = sorted(0.0 if id == leader.id else round_trip(leader, id) or math.inf for id in view.voters)
    trip = trips[len(trips) // 2] if trips else 0.0
    lease = leader.setting("LEASE_DURATION")
    needed = trip + leader.setting("HEARTBEAT_INTERVAL")
    if _DISTANT_S <= trip < math.inf and lease < needed:
        yield Finding.of(
            "short_lease",
            f"the leader's lease of {lease:g} s is too short for a round trip of {_ms(trip)} to a majority, so reads "
            "have to wait for that majority",
            f"Set LEASE_DURATION = {math.ceil(15 * needed) / 10:g} on all members; a new leader then waits that long "
            "for the previous leader's lease to expire. Or set LEASES = off.",
        )


def slowness(view: ExaminedCluster, members: list[ExaminedMember]) -> str:
    """What is known to be slow about these members and the links between them; empty if nothing is."""
    parts = [f"{member.name} is short of CPU time" for member in members if _is_starved(view, member)]
    parts += [f"{m.name} has a slow disk" for m in members if _slow_syncs(m, _stall_of(m))]
    trip = max((round_trip(member, peer.id) for member in members for peer in members), default=0.0)
    return ", and ".join([*parts, *[f"a round trip takes {_ms(trip)}"] * (trip >= _DISTANT_S)])


def link_to(view: ExaminedCluster, member: ExaminedMember) -> str:
    """The figures of the leader's link to the member, as the end of a sentence; empty if there are none."""
    leader = view.leader
    figures = _link(leader, member.id) if leader is not None else ""
    return f" (the leader's link to it: {figures})" if figures else ""


def _link(member: ExaminedMember, peer: int) -> str:
    trip = round_trip(member, peer)
    rate = member.recent_metric("raftkv_peer_send_rate_bytes_per_second", peer=peer)
    return ", ".join([f"round trip {_ms(trip)}"] * bool(trip) + [f"{_number(8e-6 * rate)} Mbit/s"] * bool(rate))


def figures(view: ExaminedCluster) -> Iterator[str]:
    """Yield a line with each member's sync time and link figures.

    Links to members that do not respond are left out, since their figures are out of date.
    """
    for member in view.responding:
        if links := [f"to {peer.id}: {link}" for peer in view.responding if (link := _link(member, peer.id))]:
            yield "; ".join([f"member {member.id}: sync {_sync_time(member)}", *links])


def _sync_time(member: ExaminedMember) -> str:
    if member.is_stalled:
        return "stalled"
    latest = _latest_syncs(member)
    syncs = latest if latest.count >= _FEW_LATEST else _Histogram(member, _SYNCS)
    return _ms(syncs.mean) if syncs.count else "idle"


def _ms(seconds: float) -> str:
    return f"{_number(1000 * seconds)} ms"


def _number(value: float) -> str:
    return f"{value:.0f}" if value >= 10 else f"{value:.1f}"
