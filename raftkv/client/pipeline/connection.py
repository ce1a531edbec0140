"""A client's stream to the leader, and the messages on it that are not answered yet.

The pipeline holds its lock while it calls these methods. The other end of the stream is
raftkv/api/native/client_stream.py.
"""

from __future__ import annotations

import threading
import time
from collections.abc import Iterable
from contextlib import suppress
from itertools import chain, islice
from typing import Final

from raftkv.client.pipeline.calls import CALL, ENDED, KEYS, Call
from raftkv.client.search import Backoff, Member
from raftkv.protocol.member_call import OpenedStream
from raftkv.protocol.operations import ASK_AGAIN, FOUND, MISSING, REFUSED, Status
from raftkv.wire.raft_pb2 import ClientReply, ClientRequest

MAX_MESSAGES: Final = 2
"""The most messages with writes, and the most with reads, that may be in flight. A higher limit would only make the
messages smaller."""
MIN_CALLS: Final = 300
"""A message with fewer calls waits until the one before it is answered, so that calls submitted meanwhile can join it.
If it were sent earlier, those calls would most likely be too few as well, and have to wait for its answer. With 180 or
450 instead of 300, the slowest calls take a sixth longer when calls arrive at half the highest rate. A timer that
collects calls for 1 or 2 ms makes them 40% slower."""
MAX_METHODS: Final = 32
"""No method of etcd's API is called while this many messages are in flight. A server processes up to 64 messages of
a stream at once, so the methods leave room for reads and writes."""
_LATE_S: Final = 0.02
"""Once a message has been unanswered for this long, the next one is sent even if it has fewer than MIN_CALLS calls."""

_STATUSES: Final = frozenset([*Status, REFUSED])
_FOUND: Final = frozenset([MISSING, FOUND, ASK_AGAIN, REFUSED])


class Message:
    __slots__ = ("calls", "is_call", "is_write", "mark", "sent_at")

    def __init__(self, calls: list[Call], is_write: bool, mark: int = 0) -> None:
        self.calls = calls
        """Empty if the message opens the session."""
        self.is_call = bool(calls) and calls[0].code == CALL
        self.is_write = is_write
        self.mark = mark
        """The lowest sequence number of the writes that waited for an answer when this message was sent, its own
        included."""
        self.sent_at = time.monotonic()

    @property
    def reach(self) -> int:
        """How many sequence numbers there are from `mark` to the last call. The servers limit it (MAX_UNANSWERED in
        config.ini)."""
        return int(self.calls[-1].sequence) - self.mark + 1

    @property
    def size(self) -> int:
        return sum(len(call.key) + len(call.value) + len(call.expected) for call in self.calls)

    def is_answered_by(self, reply: ClientReply) -> bool:
        """Whether a successful answer fits the message."""
        if not self.calls:
            return bool(reply.session)
        if self.is_write:
            is_right = len(reply.statuses) == len(self.calls) and _STATUSES.issuperset(reply.statuses)
            return is_right and reply.statuses.count(REFUSED) == len(reply.refused)
        if self.calls[0].code <= KEYS:
            return True
        found = reply.found
        is_right = len(found) == len(self.calls) and _FOUND.issuperset(found)
        return is_right and (found.count(FOUND), found.count(REFUSED)) == (len(reply.values), len(reply.refused))


class Connection:
    def __init__(self, leader: Member) -> None:
        self.leader = leader
        self.stream: OpenedStream
        self.in_flight: dict[int, Message] = {}
        """Id -> message that is not answered yet, in the order of sending."""
        self.counts = {True: 0, False: 0}
        """The number of messages in flight with writes (True) and with reads (False). Methods of etcd's API do not
        count: each has its own message, and may take long."""
        self.sent_at = {True: 0.0, False: 0.0}
        """When the last message with writes (True) and with reads (False) was sent."""
        self.is_draining = False
        """Nothing more is sent, and the stream is closed once all messages are answered."""
        self.may_be_locked = False
        """A caller's thread was interrupted while it sent a call, or took too long (`Sender.revoke_permit`). It may
        still hold the stream's lock."""
        self.reads_backoff: Backoff | None = None
        """Set while the leader refuses messages with reads, for example because it has no room for their answers."""
        self.reads_not_before = 0.0
        """When the next read or method of etcd's API may be sent (time.monotonic); 0: at any time."""
        self.is_full = False
        """The next write has to wait, for example because the `reach` of its message would be too large. Reset when a
        message is answered or a call is given up."""
        self.is_answered = False
        """The leader has answered a message, so it has accepted the stream."""
        self.proven = 1
        """The largest `reach` that the servers have accepted. They may refuse some writes of a message whose `reach` is
        larger (TOO_MANY_UNANSWERED). Until such a message is answered, no write may follow it, since the servers might
        accept the later write and refuse the earlier one."""
        self.probe: Message | None = None
        """The message in flight whose `reach` is larger than `proven`."""
        self.last_id = 0

    def has_room(self, is_write: bool, waiting: int) -> bool:
        """Whether one more message with writes, or with reads, may be sent. `waiting` is the number of calls for it."""
        if not is_write and self.reads_not_before and time.monotonic() < self.reads_not_before:
            return False
        under_way = self.counts[is_write]
        if not under_way or under_way >= MAX_MESSAGES:
            return not under_way
        return waiting >= MIN_CALLS or time.monotonic() - self.sent_at[is_write] > _LATE_S

    def has_room_for_method(self) -> bool:
        """Whether one more method of etcd's API may be called."""
        return time.monotonic() >= self.reads_not_before and len(self.in_flight) < MAX_METHODS

    def add(self, message: Message) -> int:
        """Record that the message is in flight. Returns its id."""
        self.last_id += 1
        self.in_flight[self.last_id] = message
        if not message.is_call:
            self.counts[message.is_write] += 1
            self.sent_at[message.is_write] = message.sent_at
        return self.last_id

    def send(self, message: Message, request: ClientRequest) -> None:
        request.id = self.add(message)
        self.stream.send(request.SerializeToString())

    def answered(self, id: int) -> Message | None:
        """Remove the message with this id from those in flight, and return it."""
        message = self.in_flight.pop(id, None)
        if message is not None:
            if not message.is_call:
                self.counts[message.is_write] -= 1
            self.is_answered, self.is_full = True, False
            if message is self.probe:
                self.probe = None
        return message

    def writes_in_flight(self) -> Iterable[Call]:
        return chain.from_iterable(message.calls for message in self.in_flight.values() if message.is_write)

    def calls(self) -> Iterable[Call]:
        """All calls in flight."""
        return chain.from_iterable(message.calls for message in self.in_flight.values())

    def oldest_calls(self) -> Iterable[Call]:
        """For each message in flight, the first of its calls that has not ended. The calls after it have later
        deadlines, except for the calls in `Outbox.urgent`, which the pipeline checks separately."""
        for message in self.in_flight.values():
            yield from islice((call for call in message.calls if call.state is not ENDED), 1)

    def cancel(self) -> None:
        if self.may_be_locked:  # `cancel` may wait for the stream's lock, so another thread calls it
            with suppress(RuntimeError):  # the system cannot start another thread
                threading.Thread(target=self.stream.cancel, daemon=True).start()
        else:
            self.stream.cancel()
