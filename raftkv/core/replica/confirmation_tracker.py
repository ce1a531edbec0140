"""Decides how a leader gets its reads confirmed (raft/tracker/confirmation.py): which voters it asks, and when it gives
up.

One ConfirmRequest is open at a time, and it confirms the reads that arrived before it was sent. Later reads share the
next one. The request goes to as few voters as a quorum needs, the fastest first, and to the others if one is late.
After any failure, the reads are returned with the term 0, and fall back to a round of heartbeats (raft/reads.py).

This module has no I/O, threads or clock. Its driver supplies the links, the time and the responses, from one thread
that need not hold the replica's lock.
"""

import math
from collections.abc import Callable
from typing import Final

from raftkv.core.raft.member import Member
from raftkv.core.raft.tracker.confirmation import Confirmation, ReadQuorum

LATE_S: Final = 0.002
"""The other voters are asked after this time plus twice the round trip."""
GIVE_UP_HEARTBEATS: Final = 2
"""Once all voters are asked, the reads wait for this many heartbeat intervals plus twice the round trip."""
RACE_S: Final = 0.1
"""The interval at which a request goes to all voters, to find the fastest."""
BACK_OFF_S: Final = 1.0
"""After a request has timed out, heartbeats confirm the reads for this long, or until a voter responds or connects.
Otherwise, if ConfirmStream alone is broken, each read would first wait for the timeout.
"""


class _OpenRequest:
    def __init__(self, number: int, quorum: ReadQuorum, candidates: list[int]) -> None:
        self.number = number
        self.quorum = quorum
        self.unasked = candidates
        self.awaited: list[int] = []
        """The voters that were asked, and may still respond."""
        self.confirmed_by: list[int] = []
        self.deadline = math.inf

    @property
    def missing(self) -> int:
        """How many more confirmations are needed."""
        return self.quorum.needed - len(self.confirmed_by)


class ConfirmationTracker[Read]:
    """The reads that wait for a confirmation. A `Read` is whatever the driver needs to resume one.

    The driver passes in new reads and responses, and calls `advance` whenever `deadline()` has come.
    """

    def __init__(self, raft: Member, send: Callable[[int, int], None], last_number: int = 0) -> None:
        """`send(peer, number)` sends a request. The peer responds with the number and its `Raft.confirmation()`.

        The numbers begin after `last_number`. It is needed only if responses to an earlier process can arrive."""
        self._raft = raft
        self._send = send
        self._number = last_number
        self._peers: list[int] = []
        """The connected peers, the fastest first."""
        self._request: _OpenRequest | None = None
        self._asked_for: list[Read] = []
        """The reads that `_request` confirms."""
        self._waiting: list[Read] = []
        self._race_at = -math.inf
        self._backs_off_until = -math.inf

    def connected(self, peer: int) -> None:
        """Report that requests can be sent to the peer. Links are needed to the voters of `Raft.read_quorum`."""
        if peer not in self._peers:
            self._peers.append(peer)
        self._backs_off_until = -math.inf

    def disconnected(self, peer: int) -> None:
        """Report that the link to the peer has ended. `send` may call this."""
        if peer in self._peers:
            self._peers.remove(peer)
        if (request := self._request) is not None:
            request.unasked = [other for other in request.unasked if other != peer]
            request.awaited = [other for other in request.awaited if other != peer]

    def add(self, read: Read) -> bool:
        """Queue a read until `advance` returns it. Returns False, and does nothing, if this member does not serve or
        has too few links.
        """
        quorum = self._raft.read_quorum
        if quorum is None or (not self._waiting and len(self._candidates(quorum)) < quorum.needed):
            return False
        self._waiting.append(read)
        return True

    def receive(self, peer: int, number: int, confirmation: Confirmation) -> None:
        """Process a peer's response to the request with this number."""
        self._backs_off_until = -math.inf
        request = self._request
        # The response to an earlier request may have been sent before the reads arrived.
        if request is not None and number == request.number and peer in request.awaited:
            request.awaited.remove(peer)
            if request.quorum.counts(peer, confirmation):
                request.confirmed_by.append(peer)

    def deadline(self) -> float:
        """When to call `advance` next, if nothing arrives before; -inf: at once."""
        request = self._request
        if request is None:
            return -math.inf if self._waiting else math.inf
        can_wait = 0 < request.missing <= len(request.awaited) and request.quorum is self._raft.read_quorum
        return request.deadline if can_wait else -math.inf

    def advance(self, now: float) -> list[tuple[list[Read], int]]:
        """Send the requests that are due. Returns the reads that are confirmed or have failed, in the order of their
        arrival. Each group comes with its term for `Query.confirmed_in`.

        The next request is sent before this returns, so the voters work while the driver serves the reads.
        """
        settled: list[tuple[list[Read], int]] = []
        while now >= self.deadline():
            request = self._request
            term = self._begin(now) if request is None else self._advance_request(request, now)
            if term is not None:
                settled.append((self._asked_for, term))
                self._asked_for = []
                self._request = None
        return settled

    def _candidates(self, quorum: ReadQuorum) -> list[int]:
        return [peer for peer in self._peers if peer in quorum.voters]

    def _begin(self, now: float) -> int | None:
        """Open a request for the waiting reads. Returns 0 if that is not possible."""
        self._asked_for = self._waiting
        self._waiting = []
        quorum = self._raft.read_quorum
        if quorum is None or now < self._backs_off_until:
            return 0
        self._number += 1
        self._request = request = _OpenRequest(self._number, quorum, self._candidates(quorum))
        if now >= self._race_at:
            self._race_at = now + RACE_S
            self._ask(request, len(request.unasked), now)
        else:
            self._ask(request, quorum.needed, now)
        return None

    def _advance_request(self, request: _OpenRequest, now: float) -> int | None:
        """Advance an open request. Returns the confirmed term, 0 if the request has failed, or None if it is still
        open.
        """
        # If the quorum is the same object, this member still leads, which counts as its own confirmation, and the
        # voters are unchanged.
        if request.quorum is not self._raft.read_quorum:
            return 0
        if request.missing <= 0:
            fastest = [peer for peer in request.confirmed_by if peer in self._peers]
            self._peers = fastest + [peer for peer in self._peers if peer not in fastest]
            return request.quorum.term
        if request.unasked:
            self._ask(request, len(request.unasked), now)
            return None
        if now >= request.deadline:
            self._backs_off_until = now + BACK_OFF_S
        return 0

    def _ask(self, request: _OpenRequest, count: int, now: float) -> None:
        peers = request.unasked[:count]
        request.unasked = request.unasked[count:]
        request.awaited += peers
        timeout = LATE_S if request.unasked else GIVE_UP_HEARTBEATS * self._raft.config.heartbeat_interval
        allowance = 0.0
        for peer in peers:
            allowance = max(allowance, self._raft.allowance_for(peer))
            self._send(peer, request.number)
        request.deadline = now + timeout + allowance
