"""Both ends of the RPC ConfirmStream, on which a leader asks a voter to confirm it.

An event loop reads the stream at each end, so a confirmation takes no thread switch. The first request names the
sender, and its response shows that the voter has admitted the stream.
"""

import math
import socket
from collections.abc import Callable
from time import monotonic
from typing import Final, Protocol

from google.protobuf.message import DecodeError

from raftkv.common.rpc.call import AnyCall
from raftkv.common.rpc.errors import RpcError
from raftkv.common.rpc.loop import Loop
from raftkv.common.rpc.transports import LoopStreamType
from raftkv.core.raft.tracker.confirmation import Confirmation
from raftkv.server.peers.membership import Membership
from raftkv.wire import raft_pb2 as wire

METHOD: Final = "/RaftNode/ConfirmStream"
_MAX_REPLY_BYTES: Final = 1024


class ConfirmSender:
    """A leader's stream to one voter. The stream's own thread connects, and then hands it over to the loop, for which
    this is a `Readable`. Only the loop's thread calls the public methods, and the functions that it has passed."""

    def __init__(
        self,
        stream_type: LoopStreamType,
        peer: int,
        address: str,
        membership: Membership,
        timeout: float,
        loop: Loop,
        replied: Callable[[int, int, Confirmation], None],
        changed: Callable[[int, bool], None],
    ) -> None:
        """`replied` gets the peer, the number of a request, and the response. `changed` gets the peer, and whether
        requests can be sent from now on."""
        self.address = address
        self.silent_since = math.inf
        """When the first request since the last response was sent (time.monotonic)."""
        self.ended_at = math.inf
        self._peer = peer
        self._loop = loop
        self._replied = replied
        self._changed = changed
        self._socket: socket.socket | None = None
        """Set while the loop reads the stream."""
        self._is_handed_over = False
        self._is_closed = False
        self._stream = stream_type(
            address, METHOD, self._admitted, self._ended, timeout, _MAX_REPLY_BYTES, timeout, membership.tls
        )
        first = wire.ConfirmRequest(leader_id=membership.me, identity=membership.identity_for(peer))
        self._stream.send(first.SerializeToString())

    def ask(self, number: int) -> None:
        if self.silent_since == math.inf:
            self.silent_since = monotonic()
        self._stream.send_now(wire.ConfirmRequest(number=number).SerializeToString())

    def close(self) -> None:
        # One of the two threads finishes the stream: each sets its own flag before it reads the other's.
        self._is_closed = True
        self._stream.cancel()
        if self._is_handed_over:
            self._stream.finish()

    def fileno(self) -> int:
        assert self._socket is not None
        return self._socket.fileno()

    def can_read(self, now: float) -> None:
        self._stream.read()

    def can_write(self) -> None: ...

    def _admitted(self, data: bytes) -> None:
        self._stream.hand_over(self._hand_over)

    def _hand_over(self) -> None:
        self._is_handed_over = True
        if self._is_closed:
            self._stream.finish()
        else:
            self._loop.submit(self._adopt)

    def _adopt(self) -> None:
        if self._is_closed:
            return
        self._stream.received = self._received
        self._socket = self._stream.duplicate_socket()
        if self._socket is None:
            self._stream.finish()
        else:
            self._loop.watch(self)
            self._changed(self._peer, True)

    def _received(self, data: bytes) -> None:
        try:
            reply = wire.ConfirmReply.FromString(data)
        except DecodeError:
            self._stream.cancel()
            return
        self.silent_since = math.inf
        self._replied(self._peer, reply.number, Confirmation(reply.term, reply.incarnation))

    def _ended(self, status: RpcError) -> None:
        """Nothing is logged: the streams of AppendEntries report a peer that is unreachable or refuses this member."""
        self.ended_at = monotonic()
        if self._socket is not None:  # so this is the loop's thread
            self._loop.forget(self)
            self._socket.close()
            self._socket = None
            self._changed(self._peer, False)


class Voter(Protocol):
    @property
    def membership(self) -> Membership: ...
    def confirmation(self) -> Confirmation: ...


class ConfirmReceiver:
    """A voter's end. The thread that reads a request responds at once, without the replica's lock or the disk."""

    def __init__(
        self,
        voter: Voter,
        admit: Callable[[wire.ConfirmRequest], None],
        settle: Callable[[BaseException], None],
        call: AnyCall,
    ) -> None:
        """`admit` checks the stream's first request, or raises RpcError. `settle` ends the call after an exception."""
        self._voter = voter
        self._admit = admit
        self._settle = settle
        self._call = call
        self._first: wire.ConfirmRequest | None = None
        self._admitted_by: Membership | None = None

    def received(self, data: bytes) -> None:
        try:
            request = wire.ConfirmRequest.FromString(data)
            if (membership := self._voter.membership) is not self._admitted_by:
                self._first = self._first or request
                self._admit(self._first)
                self._admitted_by = membership
            confirmation = self._voter.confirmation()
            reply = wire.ConfirmReply(
                number=request.number, term=confirmation.term, incarnation=confirmation.incarnation
            )
            self._call.send(reply.SerializeToString())
        except BaseException as error:
            self._settle(error)

    def closed(self) -> None:
        self._call.finish()
