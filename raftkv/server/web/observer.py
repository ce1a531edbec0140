"""Asks each member for its state and latest events, and merges the responses into an `ObservedCluster`.

An `Observer` sends each member a few requests per second, regardless of the number of callers of `observe`. It stops
some seconds after the last call. A member that is slow, paused or dead does not delay the view of the others.
"""

__lazy_modules__ = ["raftkv.server.web.member_view"]

import json
import os
from collections import deque
from collections.abc import Callable, Mapping
from dataclasses import dataclass, field
from typing import Any, Final, Protocol, cast
from urllib.parse import parse_qsl

from raftkv.common.protocol.member_call import Done
from raftkv.common.protocol.versions import TOO_OLD, is_too_old
from raftkv.common.rpc import StatusCode
from raftkv.common.rpc.errors import RpcError
from raftkv.common.system import timed_waits
from raftkv.common.system.clock import now as read_clock
from raftkv.common.system.threads import new_thread
from raftkv.server.web.member_view import MemberView
from raftkv.server.web.observed import ATTENTION_S, ObservedCluster, ObservedEvent, ObservedLog, ObservedMember, Traffic
from raftkv.wire.raft_pb2 import StatusReply, StatusRequest, ViewRequest

INTERVAL_S: Final = 0.25
"""The time between two requests to a member."""
TIMEOUT_S: Final = 1.0
"""A member is shown as unreachable if it has not responded after this time plus twice the duration of its last call."""
_LONGEST_CALL_S: Final = 2.0
_FIRST_S: Final = 0.5
"""How long the first call of `observe` waits for all members, by default."""
_MAX_EVENTS: Final = 2000
_MAX_TRAFFIC: Final = 2000
_DRIFT: Final = 0.001
"""The assumed drift between two clocks, in seconds per second."""


class Ask(Protocol):
    def __call__(self, member: int, address: str, request: StatusRequest, done: Done) -> Callable[[], object]:
        """Call `Status` of a member, without waiting. Return a function that cancels the call."""


@dataclass(slots=True)
class _MemberRecord:
    """What the observer knows of a member."""

    member: ObservedMember
    seen_at: float = 0.0
    """When the member was in this state, by the observer's clock."""
    request: ViewRequest = field(default_factory=ViewRequest)
    """The request for the member's view, with its run and its last known event. Protobuf checks the types of these
    values when they are set.
    """
    offset: float = 0.0
    """The observer's clock minus the member's."""
    offset_error: float = float("inf")
    """The largest possible error of `offset` at the time of its measurement, `offset_at`."""
    offset_at: float = 0.0
    counted_since: float = 0.0
    sent: dict[tuple[int, str, bool], tuple[int, int]] = field(default_factory=dict)
    asked_at: float | None = None
    """When the pending request was sent; None if no request is pending."""
    call_s: float = 0.0
    """How long the last call took. After a timeout it is an estimate, since the member may only be far away."""
    cancel: Callable[[], object] = lambda: None
    is_settled: bool = False
    """Whether a call to the member has succeeded or failed since the observer began to ask."""


class Observer:
    """Polls the members in the background while `observe` is being called. Safe from any thread."""

    def __init__(self, members: Callable[[], Mapping[int, str]], ask: Ask) -> None:
        """`members` returns the addresses of the members to ask, by id."""
        self._members = members
        self._ask = ask
        self._run = os.urandom(8).hex()
        self._changed = timed_waits.condition()  # guards the attributes below
        self._known: dict[int, _MemberRecord] = {}
        self._events: deque[ObservedEvent] = deque(maxlen=_MAX_EVENTS)
        self._new_events: list[ObservedEvent] = []
        """Events that have no number yet. `_show` numbers them in the order of their times."""
        self._last_number = 0
        self._traffic: deque[tuple[float, Traffic]] = deque(maxlen=_MAX_TRAFFIC)
        """The observed messages, each group with the time at which the observer learned of it."""
        self._wanted_until = 0.0
        self._is_running = False
        self._closed = timed_waits.event()

    def close(self) -> None:
        self._closed.set()

    def observe(
        self, run: str = "", after: int = 0, since: float | None = None, timeout: float = _FIRST_S
    ) -> ObservedCluster:
        """Return the latest known state of the cluster, with the events and traffic that the caller lacks.

        `run` and `since` are the `run` and the `time` of the caller's last `ObservedCluster`, and `after` is the number
        of its last event. The first call, and the first after the observer has stopped, waits at most `timeout` seconds
        for the members.
        """
        with self._changed:
            self._wanted_until = read_clock() + ATTENTION_S
            if not self._is_running:
                self._follow_members()
                for known in self._known.values():
                    known.is_settled = False
                new_thread("observer", self._observe).start()
                self._is_running = True  # set last, so that the next call retries if no thread can start
            self._changed.wait_for(lambda: all(known.is_settled for known in self._known.values()), timeout)
            return self._show(after if run == self._run else 0, since)

    def _show(self, after: int, since: float | None) -> ObservedCluster:
        now = read_clock()
        for event in sorted(self._new_events, key=lambda event: event["time"]):
            self._last_number += 1
            event["number"] = self._last_number
            self._events.append(event)
        self._new_events.clear()
        begin = now - INTERVAL_S if since is None else since
        return ObservedCluster(
            run=self._run,
            time=now,
            members=[_aged(known.member, now - known.seen_at) for _, known in sorted(self._known.items())],
            events=[event for event in self._events if event["number"] > after],
            traffic=[traffic for heard_at, traffic in self._traffic if heard_at > begin],
        )

    # ---- the observer's thread ---------------------------------------------------------------------------------------

    def _observe(self) -> None:
        while True:
            with self._changed:
                now = read_clock()
                if now > self._wanted_until or self._closed.is_set():
                    self._is_running = False
                    for known in self._known.values():
                        known.asked_at = None
                        known.cancel()
                    return
                self._follow_members()
                self._give_up(now)
                due = [(id, known) for id, known in self._known.items() if known.asked_at is None]
                for _, known in due:
                    known.asked_at = now
            for id, known in due:
                self._begin(id, known, now)
            self._closed.wait(INTERVAL_S)

    def _follow_members(self) -> None:
        members = self._members()
        for id in self._known.keys() - members.keys():
            self._known.pop(id).cancel()
        for id, address in members.items():
            known = self._known.setdefault(id, _MemberRecord(unknown_member(id, address)))
            known.member["address"] = address

    def _give_up(self, now: float) -> None:
        for known in self._known.values():
            timeout = TIMEOUT_S + 2 * min(known.call_s, _LONGEST_CALL_S)
            if known.asked_at is not None and now >= known.asked_at + timeout:
                self._fail(known, f"no response within {timeout:.1g} s")
                known.call_s = timeout / 2
                known.cancel()
                self._changed.notify_all()

    def _begin(self, id: int, known: _MemberRecord, asked_at: float) -> None:
        def done(message: bytes, status: RpcError) -> None:
            with self._changed:
                if known.asked_at != asked_at:
                    return  # the observer has given up on this call
                before = known.member
                try:
                    if status.code is not StatusCode.OK:
                        self._fail(known, status.details or status.code.name)
                    elif (reply := StatusReply.FromString(message)).view and not is_too_old(reply.version):
                        self._accept(known, json.loads(reply.view), asked_at)
                    else:
                        self._fail(known, TOO_OLD)
                except Exception as error:  # a malformed view must not crash the node that shows it
                    known.member = before
                    self._fail(known, f"its response cannot be read: {error!r}")
                self._changed.notify_all()

        known.cancel = self._ask(id, known.member["address"], StatusRequest(view=known.request), done)

    # ---- responses ---------------------------------------------------------------------------------------------------

    def _fail(self, known: _MemberRecord, reason: str) -> None:
        known.member["state"] = "unreachable"
        known.member["error"] = reason
        known.asked_at = None
        known.is_settled = True

    def _accept(self, known: _MemberRecord, view: MemberView, asked_at: float) -> None:
        now = read_clock()
        known.asked_at = None
        known.is_settled = True
        known.call_s = now - asked_at
        address = known.member["address"]
        error = (now - asked_at) / 2
        if view["run"] != known.request.run or error < known.offset_error + _DRIFT * (now - known.offset_at):
            offset = now - error - view["time"]
            if abs(offset) <= error:
                # The offset is within the error, so assume that the member runs on this machine and has the same clock.
                offset = error = 0.0
            known.offset, known.offset_error, known.offset_at = offset, error, now
        known.member = {**view["member"], "address": address}
        known.seen_at = view["time"] + known.offset
        self._add_events(known, view)
        self._add_traffic(known, view, now)
        known.request.run = view["run"]

    def _add_events(self, known: _MemberRecord, view: MemberView) -> None:
        for number, time_, kind, term, peer, details in view["events"]:
            event = {"time": time_ + known.offset, "member": known.member["id"], "kind": kind, "term": term}
            self._new_events.append(cast(ObservedEvent, {"number": 0, **event, "peer": peer, "details": details}))
            known.request.after = number
        del self._new_events[:-_MAX_EVENTS]

    def _add_traffic(self, known: _MemberRecord, view: MemberView, now: float) -> None:
        sent = {(recipient, kind, refuses): (n, entries) for recipient, kind, refuses, n, entries in view["sent"]}
        # Skip the first response of a member's process, since its counts may include messages that were sent long ago.
        if view["run"] == known.request.run:
            before = known.sent if view["counted_since"] == known.counted_since else {}
            for (recipient, kind, refuses), (count, entries) in sent.items():
                old_count, old_entries = before.get((recipient, kind, refuses), (0, 0))
                if count > old_count:
                    traffic = Traffic(
                        sender=known.member["id"],
                        recipient=recipient,
                        kind=kind,
                        count=count - old_count,
                        entries=entries - old_entries,
                        is_refusal=refuses,
                    )
                    self._traffic.append((now, traffic))
        known.sent = sent
        known.counted_since = view["counted_since"]


def parse_query(query: str) -> tuple[str, int, float | None]:
    """The arguments of `Observer.observe` in a request for /raft.json. Raises ValueError."""
    asked = dict(parse_qsl(query))
    if (after := int(asked.get("after", 0))) < 0:
        raise ValueError(after)
    return asked.get("run", ""), after, float(asked["since"]) if "since" in asked else None


def _aged(member: ObservedMember, seconds: float) -> ObservedMember:
    """Return a copy of the member whose remaining times are shorter by `seconds`, the time since it was seen."""
    changed: dict[str, Any] = {**member}
    for name in ("lease", "election", "lease_wait"):
        if changed[name] is not None:
            changed[name] = max(changed[name] - seconds, 0.0)
    return cast(ObservedMember, changed)


def unknown_member(id: int, address: str) -> ObservedMember:
    """A member that has not responded yet."""
    return ObservedMember(
        id=id,
        address=address,
        state="unreachable",
        error="not asked yet",
        role="follower",
        membership="voter",
        term=0,
        voted_for=0,
        leader=0,
        votes=[],
        log=ObservedLog(first=1, last=0, durable=0, committed=0, applied=0, snapshot=0, terms=[]),
        serving=False,
        lease=None,
        lease_duration=0.0,
        lease_reason="",
        lease_wait=0.0,
        election=None,
        election_timeout=0.0,
        peers={},
        wiped=[],
        cut_from=[],
    )
