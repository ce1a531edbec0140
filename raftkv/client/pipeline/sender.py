"""Sends waiting calls on the connection to the leader.

Usually one of the client's two threads sends (pipeline.py): *the client's thread*, or the stream's thread, which
receives the answers. While calls are in flight, new ones usually wait for the next answer, to share a message. While
none is in flight, a caller's thread may send its own call, which saves a thread switch. For this, the client's threads
offer a *permit* to send one call, which one caller may take. The caller's thread may pause at any line for long, or be
stopped there by an exception (Ctrl-C). So it changes nothing but the permit, and its call stays in the outbox until the
client's threads know whether it was sent. If that takes too long, they close the connection.

Any thread may call `send` and `notify`. The client's threads call the other methods with the pipeline's lock held.
"""

from __future__ import annotations

import time
from collections import deque
from collections.abc import Callable
from typing import Final

from raftkv.client.pipeline.calls import KEYS, Call
from raftkv.client.pipeline.connection import MIN_CALLS, Connection, Message
from raftkv.client.pipeline.outbox import Outbox
from raftkv.protocol.operations import Code, Operation, encode_operations
from raftkv.wire.raft_pb2 import ClientRequest

_PERMIT_TIMEOUT_S: Final = 0.25
"""How long a caller may keep the permit once the client's threads want it back. On a busy machine, its thread may wait
for a processor for a tenth of a second."""
_MAX_OWN_BYTES: Final = 32 << 10
"""A caller does not send a larger call itself. That could take longer than `_PERMIT_TIMEOUT_S`, and cost the
connection."""


def _alone(call: Call) -> ClientRequest:
    """The message for a call that cannot share a message with others."""
    if call.code == KEYS:
        return ClientRequest(keys=call.key)
    return ClientRequest(call=call.key.decode(), message=call.value)


class _SendPermit:
    """The right to send one call."""

    __slots__ = (
        "call",
        "connection",
        "id",
        "is_broken",
        "is_recorded",
        "is_sent",
        "sequence",
        "session",
        "wanted_since",
    )

    def __init__(self, connection: Connection, session: int, sequence: int) -> None:
        self.connection = connection
        self.id = connection.last_id + 1
        self.session = session
        self.sequence = sequence
        """The sequence number of the call if it is a write. A permit is offered only while no message is in flight. So
        this is also the batch's `lowest_unanswered`, which outbox.py calls the *mark*."""
        self.call: Call | None = None
        self.is_sent = False
        """The caller's thread has sent the call, and no longer uses the stream."""
        self.is_broken = False
        """An exception interrupted the caller's thread while it was sending."""
        self.is_recorded = False
        """The call has moved from the outbox to the messages in flight."""
        self.wanted_since = 0.0
        """When the client's threads first failed to revoke the permit; 0: never."""

    def send(self, call: Call) -> None:
        """Send the call. This method must not store the sequence number in the call: only the client's threads do
        (`Outbox.take_sent`). If they have revoked the permit meanwhile, they may already have sent the call with
        another number. The next attempt has to repeat that number, or the write could be applied twice."""
        self.call = call
        if call.code > 0:
            numbered = Operation(call.code, call.key, call.value, call.expected, self.sequence)
            request = ClientRequest(id=self.id, batch=encode_operations([numbered], self.session, self.sequence))
        elif call.code <= KEYS:
            request = _alone(call)
            request.id = self.id
        else:
            request = ClientRequest(id=self.id, get=[call.key])
        self.connection.stream.send(request.SerializeToString())
        self.is_sent = True


class Sender:
    def __init__(self, outbox: Outbox, wake: Callable[[], None]) -> None:
        """`wake` wakes the client's thread."""
        self._outbox = outbox
        self._wake = wake
        self.connection: Connection | None = None
        self.is_polling = False
        """Whether the client's thread checks the queues regularly. While it does not, the pipeline wakes it for each
        new call."""
        self.delivering: set[int] = set()
        """The threads that are setting results and running callbacks. New calls from the callbacks are sent together
        afterwards."""
        self._must_wake = {True: True, False: True}
        """Whether `notify` has to wake the client's thread even if no permit is on offer: the key True is for writes,
        and False for reads. If not, the thread that receives the next answer, or still processes the last one, sends
        the waiting calls."""
        self._permits: deque[_SendPermit] = deque()
        """Holds the permit until a caller takes it. It may also hold revoked permits, which callers have put back
        late."""
        self._permit: _SendPermit | None = None
        """The permit that was offered last, until the client's threads know whether a call was sent with it."""
        self._is_permit_wanted = False

    # ---- what callers do: from any thread, at any moment -------------------------------------------------------------

    def send(self, call: Call) -> bool:
        """Send this call and those submitted before it. If no other call waits, the calling thread may send it itself,
        but it does not keep other threads from cancelling the call meanwhile. So do not use this for a `FutureCall`: it
        could be cancelled, and applied all the same. Returns whether the calling thread has sent the call."""
        if not self._permits or len(call.key) + len(call.value) + len(call.expected) > _MAX_OWN_BYTES:
            self.notify(call)
            return False
        try:
            permit = self._permits.pop()
        except IndexError:  # another thread was quicker
            self.notify(call)
            return False
        is_sent = False
        try:
            # While this thread has a valid permit, no other thread takes calls from the outbox. But the permit may be
            # revoked at any moment, so check it after `has_only`. If it is still valid then, the thread that revokes it
            # later finds this call first in its queue, and gives it the permit's number.
            is_only = self._outbox.has_only(call) and (permit.session > 0 or call.code < 0)
            is_valid = permit is self._permit
            if is_only and is_valid:
                permit.send(call)
                is_sent = True
            elif is_valid:
                self._permits.append(permit)
        except BaseException:  # Ctrl-C: the call may have been sent, or not
            permit.is_broken = True
            raise
        if self._is_permit_wanted:
            self._wake()
        if not is_sent:
            self.notify(call)
        return is_sent

    def notify(self, call: Call) -> None:
        """Let the client's threads send this call and those submitted before it."""
        is_write = call.code > 0
        waiting = self._outbox.writes if is_write else self._outbox.reads
        if self._must_wake[is_write] or self._permits or len(waiting) == MIN_CALLS:
            self._wake()

    # ---- with the lock -----------------------------------------------------------------------------------------------

    def send_waiting(self) -> None:
        outbox, connection, must_wake = self._outbox, self.connection, self._must_wake
        if connection is None:
            must_wake[True] = must_wake[False] = True
            return
        must_wake[True] = must_wake[False] = False
        # While a thread finishes calls, or the connection is draining, nothing is sent: this method is called
        # again afterwards.
        while (self._permit is None or self.revoke_permit()) and not (connection.is_draining or self.delivering):
            while outbox.has_something_for(connection):
                self._send_next(connection)
            must_wake[True], must_wake[False] = not connection.counts[True], not connection.counts[False]
            if self.is_polling and not connection.in_flight:
                # While the permit is on offer, `notify` wakes the client's thread. Once a caller has used it, an answer
                # is due, and the thread that receives the answer sends the waiting calls.
                must_wake[True] = must_wake[False] = False
                self._permit = _SendPermit(connection, outbox.session, outbox.next_sequence)
                self._permits.append(self._permit)
            if not outbox.has_something_for(connection):
                return  # else a caller has added a call, perhaps without waking the client's thread

    def _send_next(self, connection: Connection) -> None:
        outbox = self._outbox
        if outbox.has_read_for(connection):
            calls = outbox.take_reads()
            if calls and calls[0].code <= KEYS:
                connection.send(Message(calls, is_write=False), _alone(calls[0]))
            elif calls:
                connection.send(Message(calls, is_write=False), ClientRequest(get=[call.key for call in calls]))
        elif connection.counts[True] and (not outbox.session or connection.probe is not None):
            connection.is_full = True
        elif not outbox.session:
            opening = encode_operations([Operation(Code.OPEN_SESSION)], 0, 0)
            connection.send(Message([], is_write=True), ClientRequest(batch=opening))
        else:
            message = outbox.take_writes(connection)
            if message is not None:
                if message.reach > connection.proven:
                    connection.probe = message
                # First add the message to those in flight, since its calls have left the outbox. If there is no memory
                # for the encoding, the pipeline fails all calls in the outbox and in flight. A call that is in neither
                # would never end.
                id = connection.add(message)
                batch = encode_operations(message.calls, outbox.session, message.mark)
                connection.stream.send(ClientRequest(id=id, batch=batch).SerializeToString())

    def revoke_permit(self, timeout: float = _PERMIT_TIMEOUT_S, answered: int = 0) -> bool:
        """Take the permit back before anything else is sent. Returns False if a caller is still sending, or was
        interrupted while sending. `answered` is the id of a message that has just been answered. If that is the
        caller's message, it has certainly been sent."""
        permit, connection = self._permit, self.connection
        if permit is None or permit.connection is not connection:
            return True
        while self._permits:
            try:
                is_current = self._permits.pop() is permit
            except IndexError:
                break  # a caller was quicker
            if is_current:
                self._permit = None
                return True
        # Set this flag before reading `is_sent`. A caller sets `is_sent` and then reads this flag. So if `is_sent` is
        # still False here, the caller will see the flag, and wake the client's thread.
        self._is_permit_wanted = True
        is_back, is_lost = permit.is_sent, False
        if not is_back:
            permit.wanted_since = permit.wanted_since or time.monotonic()
            is_lost = permit.is_broken or time.monotonic() >= permit.wanted_since + timeout
        if not permit.is_recorded and (is_back or is_lost or permit.id == answered):
            permit.is_recorded = True
            # If `permit.call` is not set yet, the caller may still send its call: the first write or the first read. It
            # is not known which, so both count as sent.
            for call in [permit.call] if permit.call is not None else self._outbox.heads():
                connection.add(self._outbox.take_sent(call, permit.session, permit.sequence))
        if is_lost:
            connection.may_be_locked = connection.is_draining = True
        if is_back or is_lost:
            self._permit, self._is_permit_wanted = None, False
        return is_back
