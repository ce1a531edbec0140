"""Gets a leader's reads confirmed by a quorum, without a round of the replica.

The `ConfirmationTracker` (core/replica/confirmation_tracker.py) decides which voters to ask, and when to give up. This
module gives it streams, a clock and a thread: the event loop that reads the clients' connections. When that loop has
read all that has arrived, it sends one request for all new reads. It also reads the responses, and continues the reads.

The streams exist only while reads need them. The first reads after a pause do not wait for them, but fall back to a
round of heartbeats.
"""

import math
from collections import deque
from collections.abc import Callable
from time import monotonic
from typing import Final

from raftkv.common.rpc.channel import SentTogether
from raftkv.common.rpc.loop import Loop
from raftkv.common.rpc.transports import loop_stream_type
from raftkv.common.system import clock
from raftkv.core.raft.member import Member
from raftkv.core.raft.tracker.confirmation import Confirmation, ReadQuorum
from raftkv.core.replica.confirmation_tracker import ConfirmationTracker
from raftkv.server.peers.registry import PeerRegistry
from raftkv.server.peers.transport.confirm_stream import ConfirmSender

type Confirmed = Callable[[int], None]
"""A callback that resumes a read. Its argument is the term for `Query.confirmed_in`, which is 0 if the read needs a
round of heartbeats.
"""

UNUSED_S: Final = 60.0
"""The streams are closed if no read has needed them for this long. Periodic reads, such as those of health checks and
renewals, come more often, so they cause no new handshakes."""
RETRY_S: Final = 1.0
"""The pause between the end of a stream and the next one to the same voter."""
_REVIEW_S: Final = 0.1
"""While there are reads, the streams are checked this often."""


class Confirmer:
    """The public methods are safe from any thread. Only the loop's thread runs the others."""

    def __init__(
        self, raft: Member, peers: PeerRegistry, loop: Loop, timeout: float, note_bug: Callable[[Exception], None]
    ) -> None:
        """`timeout`: seconds that a voter may be silent. `note_bug` gets an exception that a read has raised."""
        self._raft = raft
        self._peers = peers
        self._loop = loop
        self._timeout = timeout
        self._note_bug = note_bug
        self._stream_type = loop_stream_type(peers.membership.transport)
        """None if no streams may be opened: on grpcio, and after `close`."""
        self._tracker: ConfirmationTracker[Confirmed] = ConfirmationTracker(raft, self._ask)
        self._arrived: deque[Confirmed] = deque()
        """The reads that the tracker has not got yet."""
        self._senders: dict[int, ConfirmSender] = {}
        self._reviewed: ReadQuorum | None = None
        """The quorum for which the streams were last checked."""
        self._review_at = 0.0
        self._unused_at = -math.inf
        loop.alarm = self._advance

    def confirm(self, confirmed: Confirmed) -> bool:
        """Ask a quorum to confirm this member's leadership for a new read. The loop's thread calls `confirmed` later,
        in the order of the reads. Returns False instead if the leader's lease is valid, or if it can't ask the voters.
        """
        raft = self._raft
        lease = raft.lease
        if raft.read_quorum is None or self._stream_type is None:
            return False
        # The replica's last wall time suffices here: the replica reads the clock again before it relies on the lease.
        if lease is not None and lease.is_valid(clock.now(), raft.wall_time):
            return False
        self._arrived.append(confirmed)
        self._loop.raise_alarm()
        return True

    def tick(self) -> None:
        """Wake the loop if it has streams to close, or reads that can't be confirmed any more."""
        if self._senders and (self._raft.read_quorum is not self._reviewed or monotonic() >= self._unused_at):
            self._loop.raise_alarm()

    def close(self) -> None:
        """Close the streams, and continue the waiting reads without a confirmation. Call this before the loop stops."""
        self._stream_type = None
        self._loop.raise_alarm()

    def _advance(self) -> None:
        now = monotonic()
        arrived = self._arrived
        tracker = self._tracker
        if arrived:
            self._unused_at = now + UNUSED_S
        if now >= self._review_at or self._raft.read_quorum is not self._reviewed or self._stream_type is None:
            self._review(now)
        refused: list[Confirmed] = []
        while arrived:
            read = arrived.popleft()
            if refused or not tracker.add(read):
                refused.append(read)
        settled = tracker.advance(now)
        self._loop.alarm_at = tracker.deadline()
        if refused:
            settled.append((refused, 0))
        if settled:
            with SentTogether():
                for reads, term in settled:
                    for confirmed in reads:
                        try:
                            confirmed(term)
                        except Exception as bug:  # a client's request must not stop the node
                            self._note_bug(bug)

    def _review(self, now: float) -> None:
        """Close the streams that are silent or needless, and open the missing ones."""
        self._reviewed = quorum = self._raft.read_quorum
        self._review_at = now + _REVIEW_S
        peers = self._peers.senders_in_use
        stream_type = self._stream_type
        is_needed = stream_type is not None and now < self._unused_at
        voters = quorum.voters if quorum is not None and is_needed else {}
        addresses = {peer: peers[peer].address for peer in voters if peer in peers}
        for peer, sender in [*self._senders.items()]:
            if sender.address != addresses.get(peer) or now >= sender.ended_at + RETRY_S:
                self._senders.pop(peer).close()
            elif now >= sender.silent_since + self._timeout:
                sender.close()
        for peer, address in addresses.items():
            if stream_type is not None and peer not in self._senders and peers[peer].confirms_reads:
                self._senders[peer] = ConfirmSender(
                    stream_type,
                    peer,
                    address,
                    self._peers.membership,
                    self._timeout,
                    self._loop,
                    self._replied,
                    self._changed,
                )

    def _ask(self, peer: int, number: int) -> None:
        self._senders[peer].ask(number)

    def _replied(self, peer: int, number: int, confirmation: Confirmation) -> None:
        self._tracker.receive(peer, number, confirmation)
        self._loop.alarm_at = 0.0

    def _changed(self, peer: int, is_connected: bool) -> None:
        if is_connected:
            self._tracker.connected(peer)
        else:
            self._tracker.disconnected(peer)
        self._loop.alarm_at = 0.0
