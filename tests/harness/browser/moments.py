"""Made-up states of a cluster (raftkv/server/web/observed.py), as a server sends them to the page."""

from typing import Any

from raftkv.server.web.observed import ObservedCluster, ObservedEvent, ObservedLog, ObservedMember, Traffic


def log(last: int, terms: list[tuple[int, int]], committed: int | None = None, **changes: Any) -> ObservedLog:
    committed = last if committed is None else committed
    plain: ObservedLog = {
        "first": 1, "last": last, "committed": committed, "applied": committed, "snapshot": 0, "terms": terms
    }  # fmt: skip
    return plain | changes  # type: ignore[return-value]


def member(number: int, term: int = 1, leader: int = 1, **changes: Any) -> ObservedMember:
    """A member that is up: the leader, or a follower of `leader`."""
    leads = number == leader
    plain: ObservedMember = {
        "id": number,
        "address": f"127.0.0.1:{50050 + number}",
        "state": "up",
        "error": "",
        "role": "leader" if leads else "follower",
        "membership": "voter",
        "term": term,
        "voted_for": leader,
        "leader": leader,
        "votes": [1, 2, 3] if leads else [],
        "log": log(9, [(term, 1)]),
        "serving": leads,
        "lease": 0.4 if leads else None,
        "lease_duration": 0.5,
        "election": None if leads else 0.6,
        "election_timeout": 1.0,
        "peers": {},
        "wiped": [],
        "cut_from": [],
    }
    return plain | changes  # type: ignore[return-value]


def event(
    number: int, kind: str, member: int, time: float = 0.0, term: int = 1, peer: int = 0, **details: Any
) -> ObservedEvent:
    return {
        "number": number, "time": time, "member": member, "kind": kind, "term": term, "peer": peer, "details": details
    }  # fmt: skip


def traffic(sender: int, recipient: int, kind: str, count: int = 1, entries: int = 0, refusal: bool = False) -> Traffic:
    ends = {"sender": sender, "recipient": recipient}
    return {**ends, "kind": kind, "count": count, "entries": entries, "is_refusal": refusal}  # type: ignore[typeddict-item]


def moment(
    time: float,
    members: list[ObservedMember],
    events: list[ObservedEvent] | None = None,
    messages: list[Traffic] | None = None,
) -> ObservedCluster:
    return {"run": "a", "time": time, "members": members, "events": events or [], "traffic": messages or []}
