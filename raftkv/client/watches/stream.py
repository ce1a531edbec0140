"""Calls the RPC Watch of one member, from an event loop or the background thread.

A thread reads the connection. If the loop does not process the messages, the thread stops reading, and then the member
stops sending. So the memory for waiting messages is limited.
"""

from collections import deque
from typing import Final

from raftkv.client.discovery.debug_log import loggable
from raftkv.client.discovery.race import MAX_CANDIDATES, ConnectionRace
from raftkv.client.runtime.tasks import Signal, current_scheduler
from raftkv.common.protocol.member_call import CONNECT_S, OpenStream
from raftkv.common.rpc.errors import RpcError
from raftkv.common.system import timed_waits
from raftkv.common.system.unpatched_clock import monotonic
from raftkv.wire.etcd.rpc_pb2 import WatchCreateRequest, WatchRequest, WatchResponse

_MAX_WAITING_BYTES: Final = 4 << 20
"""If this many bytes wait for the loop, the thread stops reading."""
_CHECK_INTERVAL_S: Final = 1.0
"""How often the waiting thread checks whether the loop has been closed."""


class StreamEnded(Exception):
    """The stream has ended. The exception's text is the reason, in a form that may be logged."""


class MemberStream:
    def __init__(self, address: str, open_stream: OpenStream, news: Signal | None = None) -> None:
        """Begin a call of the member at `address`. The caller has to end it with `cancel`. `news` is set when a
        response arrives or the call ends."""
        self.address = address
        self._scheduler = current_scheduler()
        self._arrived: deque[bytes] = deque()
        self._arrived_bytes = 0
        """The size of all messages so far. Only the thread changes it."""
        self._taken_bytes = 0
        """The size of the messages that the loop has taken. Only the loop changes this number."""
        self._news = news or Signal()
        self._taken = timed_waits.wakeup()
        """Set when the loop has taken messages."""
        self._why_ended = ""
        self._stream = open_stream(address, "/etcdserverpb.Watch/Watch", self._received, self._ended, CONNECT_S)

    def send(self, request: WatchRequest) -> None:
        """Send a request without blocking. If the call has ended, the request is dropped."""
        self._stream.send(request.SerializeToString())

    @property
    def has_news(self) -> bool:
        """Whether `receive` would not wait."""
        return bool(self._arrived or self._why_ended)

    async def receive(self) -> list[WatchResponse]:
        """Wait for responses, and return all that have arrived. Raises StreamEnded."""
        while True:
            self._news.clear()
            messages = [self._arrived.popleft() for _ in range(len(self._arrived))]
            if messages:
                self._taken_bytes += sum(map(len, messages))
                self._taken.set()
                return [WatchResponse.FromString(message) for message in messages]
            if self._why_ended:
                raise StreamEnded(self._why_ended)
            await self._news.wait()

    def cancel(self, why: str = "cancelled") -> None:
        """End the call. `receive` raises StreamEnded."""
        self._why_ended = self._why_ended or why
        self._news.set()
        self._taken.set()
        self._stream.cancel()

    # ---- the stream's thread -----------------------------------------------------------------------------------------

    def _received(self, message: bytes) -> None:
        self._arrived.append(message)
        self._arrived_bytes += len(message)
        if len(self._arrived) == 1:  # else the loop has been woken for an earlier one
            self._news.set()
        while self._arrived_bytes - self._taken_bytes > _MAX_WAITING_BYTES and not self._is_over():
            self._taken.wait(_CHECK_INTERVAL_S)
        if self._is_over():
            self._stream.cancel()

    def _is_over(self) -> bool:
        return bool(self._why_ended) or self._scheduler.is_closed()

    def _ended(self, status: RpcError) -> None:
        self._why_ended = self._why_ended or loggable(status)
        self._news.set()


async def race_streams(address: str, open_stream: OpenStream, response_s: float, key: bytes) -> MemberStream:
    """Return a stream through a load balancer on which a member has responded (race.py). Raises StreamEnded.

    The first request names `key`, which should be a watched key: the member would report a denial if the user may not
    read it.
    """
    # A member refuses a negative revision at once. It would ignore a progress request on a stream without watches.
    ping = WatchRequest(create_request=WatchCreateRequest(key=key, start_revision=-1))
    news = Signal()
    race = ConnectionRace(address)
    candidates: list[MemberStream] = []
    until = monotonic() + CONNECT_S + 2 * response_s
    try:
        while (winner := next((each for each in candidates if each.has_news), None)) is None:
            if (now := monotonic()) >= until:
                raise StreamEnded("no response in time")
            if now >= race.next_at:
                if len(candidates) == MAX_CANDIDATES:
                    candidates.pop(0).cancel()
                candidates.append(MemberStream(address, open_stream, news))
                candidates[-1].send(ping)
                race.on_open(response_s, now)
            await news.wait(race.next_at - now)
            news.clear()
        await winner.receive()
        candidates.remove(winner)
        return winner
    finally:
        for loser in candidates:
            loser.cancel()
