"""Mutants of gRPC's protocol (raftkv/rpc).

A client must not slow down others or cost unbounded memory, and a bug must not be reported as the client's.
"""

from __future__ import annotations

from tests.mutants.mutant import Mutant, Patch

_CALL, _CHANNEL, _CONNECTION, _HTTP2 = "rpc/call.py", "rpc/channel.py", "rpc/connection.py", "rpc/http2.py"
_FRAMES, _HEADERS, _HPACK, _LOOP, _MESSAGES = (
    "rpc/frames.py",
    "rpc/headers.py",
    "rpc/hpack.py",
    "rpc/loop.py",
    "rpc/messages.py",
)
_METHODS, _SERVER, _STREAM = "rpc/methods.py", "rpc/server.py", "rpc/stream.py"


def _mutant(name: str, *patches: tuple[str, str, str, str], by: str) -> Mutant:
    return Mutant(name, tuple(Patch(*patch) for patch in patches), (f"tests/rpc/test_{by}.py",))


RPC = [
    # What goes out
    _mutant(
        "a stream sends more than its client's window allows",
        (_HTTP2, "Http2.send", "size > stream.room or", ""),
        by="flow_control",
    ),
    _mutant(
        "a connection sends more than its client's window allows",
        (_HTTP2, "Http2._advance", "self._max_frame, self.room, stream.room", "self._max_frame, stream.room"),
        by="flow_control",
    ),
    _mutant(
        "a new window size does not apply to open streams",
        (_HTTP2, "Http2._change_rooms", "stream.room += change", "pass"),
        by="flow_control",
    ),
    _mutant(
        "data that new settings allow is sent before their acknowledgement",
        (_HTTP2, "Http2._set", "self._reply(frame(frames.SETTINGS, frames.ACK, 0))", "pass"),
        (
            _HTTP2,
            "Http2.receive",
            "self._advance_all()",
            "self._advance_all()\nself._reply(frame(frames.SETTINGS, frames.ACK, 0))",
        ),
        by="flow_control",
    ),
    _mutant(
        "the end of a call is sent before its messages",
        (_HTTP2, "Http2.end", "if stream.waiting:", "if False:"),
        by="flow_control",
    ),
    _mutant(
        "messages are sent after the end of their call",
        (_HTTP2, "Http2.send", "if stream.is_ending:", "if False:"),
        by="server",
    ),
    _mutant(
        "the server does not confirm that a client has switched off HPACK's table",
        (_HTTP2, "Http2._set", "self._has_shrunk, self._table_update = True, _NO_TABLE", "self._has_shrunk = True"),
        by="clients",
    ),
    _mutant(
        "answers that are collected to be sent together are never sent",
        (_CHANNEL, "SentTogether.__exit__", "self._channels.pop().push()", "self._channels.pop()"),
        by="server",
    ),
    _mutant(
        "an answer counts as sent although its client does not read",
        (_FRAMES, "Outgoing.write", "if self.is_blocked or self.written - self.taken > EARLY_BYTES:", "if False:"),
        by="server",
    ),
    _mutant(
        "idle connections are not closed when a new one needs their descriptors",
        (_SERVER, "Server._accept", "self._make_room(_ENDED_AT_ONCE, now - _TICK_S, self._connections)", "pass"),
        by="server",
    ),
    _mutant(
        "two threads send the same bytes",
        (_CHANNEL, "Channel.push", "not data and self._sender != 0", "False"),
        by="channel",
    ),
    _mutant(
        "a client that sends pings and reads no replies is not disconnected",
        (_HTTP2, "Http2._reply", "if len(replies) > _MAX_REPLIES:", "if False:"),
        by="hostile_clients",
    ),
    _mutant(
        "replies to pings that a client has read count as unread",
        (_HTTP2, "Http2._reply", "while replies and replies[0] <= out.taken:", "while False:"),
        by="http2",
    ),
    _mutant(
        "an answer that its client does not read is cut into frames of one byte",
        (_HTTP2, "Http2._advance", "or self.out.is_blocked", ""),
        by="http2",
    ),
    _mutant(
        "a client that reads slowly is taken for dead",
        (_CONNECTION, "ServerConnection.can_write", "self.heard_at = time.monotonic()", "pass"),
        by="server",
    ),
    # The end of a call
    _mutant(
        "a call's callbacks run twice",
        (_CALL, "Call.end", "if self.is_over:", "if False:"),
        (_CALL, "Call.end", "self._callbacks, None, DISCARD", "self._callbacks, self._callbacks, DISCARD"),
        by="server",
    ),
    _mutant(
        "a stuck call that is cancelled keeps its answer in memory",
        (_CALL, "Call.cancel", "if is_there and is_blocked:", "if False:"),
        by="server",
    ),
    _mutant(
        "a call that is over keeps its unsent messages in memory",
        (_HTTP2, "Http2.drop", "stream.waiting = None", "pass"),
        by="server",
    ),
    _mutant(
        "a connection that is about to close accepts new calls",
        (_HTTP2, "Http2._begin", "self.is_leaving or", ""),
        by="server",
    ),
    _mutant(
        "a connection on which nothing arrives is never closed",
        (_CONNECTION, "ServerConnection.check_liveness", "if silence > 2 * silence_s and", "if False and"),
        by="server",
    ),
    _mutant(
        "a client of HTTP/1.1 is disconnected while it waits for its answer",
        (_CONNECTION, "ServerConnection.check_liveness", "not self._is_answering", "True"),
        by="clients",
    ),
    _mutant(
        "the connection of a suspended client is closed",
        (
            _CONNECTION,
            "ServerConnection.check_liveness",
            "for call in [*self.http2.streams.values()]:",
            "self.break_off()\nfor call in [*self.http2.streams.values()]:",
        ),
        by="server",
    ),
    _mutant(
        "a client counts as silent while the server has no time to read",
        (
            _CONNECTION,
            "ServerConnection.check_liveness",
            "now - self.asked_at >= silence_s and not self._has_unread()",
            "True",
        ),
        by="server",
    ),
    _mutant(
        "one large answer uses up its connection's window",
        (_HTTP2, "Http2._advance_all", "self._waiting[id] = self._waiting.pop(id)", "pass"),
        by="http2",
    ),
    _mutant(
        "the server does not end calls at their deadlines",
        (_CALL, "Call.begin", "self.step = self._connection.limits.deadlines.add(self, self.deadline, now)", "pass"),
        by="clients",
    ),
    _mutant(
        "an exception on one connection ends all of them",
        (
            _CONNECTION,
            "ServerConnection.can_read",
            "except Exception as bug:",
            "except ZeroDivisionError(None) as bug:",
        ),
        by="server",
    ),
    # What comes in
    _mutant(
        "a client's window does not grow after its messages were processed",
        (_HTTP2, "Http2.consumed", "self.out.write(frames.window_update(stream.id, stream.owed))", "pass"),
        by="flow_control",
    ),
    _mutant(
        "a client's window grows although its messages wait",
        (_CALL, "Call.hold", "self._taken -= size", "pass"),
        by="flow_control",
    ),
    _mutant(
        "a client's window does not grow after messages that waited were processed",
        (_CALL, "Call.release", "connection.http2.consumed(self, size)", "pass"),
        by="flow_control",
    ),
    _mutant(
        "the server accepts more than a client's window allows",
        (_HTTP2, "Http2._take_data", "elif stream.window < 0:", "elif False:"),
        by="flow_control",
    ),
    _mutant(
        "the size of incomplete messages is not limited",
        ("rpc/counting/limits.py", "Arriving.change", "self._bytes + by > limit", "False"),
        by="flow_control",
    ),
    _mutant(
        "the incomplete message of a cancelled call counts for ever",
        (_CALL, "Call.end", "connection.limits.arriving.change(-self.part - self.held, self.account)", "pass"),
        by="flow_control",
    ),
    _mutant(
        "a message in one frame may have any size",
        (_MESSAGES, "is_one_message", "<= size <= max_bytes", "<= size"),
        by="server",
    ),
    _mutant(
        "a compressed message may expand to any size",
        (_MESSAGES, "decompress", "decompressor.decompress(data, max_bytes + 1)", "decompressor.decompress(data)"),
        (_MESSAGES, "decompress", "if len(message) > max_bytes:", "if False:"),
        by="messages",
    ),
    _mutant(
        "a call that ends in the middle of a message is accepted",
        (_CALL, "Call.take", "if self._assembly is not None:", "if False:"),
        by="clients",
    ),
    _mutant(
        "the size of headers is not limited",
        (_HTTP2, "Http2._add_headers", "if len(block) > MAX_BLOCK_BYTES:", "if False:"),
        by="hostile_clients",
    ),
    _mutant(
        "a timeout with too many digits is accepted",
        (_HEADERS, "_seconds", "1 <= digits <= 8", "1 <= digits"),
        by="headers",
    ),
    _mutant(
        "known headers are not decoded again after HPACK's table has changed",
        (_HEADERS, "Reader.request", "not _keeps_table(block)", "False"),
        by="headers",
    ),
    _mutant(
        "the details of an error are sent although they fit into no frame",
        (_HEADERS, "end_with", "[:_MAX_DETAILS_BYTES]", ""),
        by="headers",
    ),
    _mutant(
        "HPACK's table keeps one field too many",
        (_HPACK, "Decoder._shrink", "while self._size > self._max_size:", "if self._size > self._max_size:"),
        by="hpack",
    ),
    # Who reads
    _mutant(
        "a connection that moves to another loop loses received data",
        (_CONNECTION, "ServerConnection._arrive", "self.call(work)", "pass"),
        by="loops",
    ),
    _mutant(
        "a ping is not answered on a connection without calls",
        (_CONNECTION, "ServerConnection.can_read", "loop.after_work.append(self.push)", "pass"),
        by="server",
    ),
    _mutant(
        "clients use up the descriptors that are reserved for members",
        (_SERVER, "Server.admit", "not connection.loop.has_room()", "False"),
        by="loops",
    ),
    _mutant(
        "one client's messages hold up all others",
        (
            _LOOP,
            "Loop._read",
            "while ready and (is_first or time.monotonic() - now < _LONGEST_READING_S):",
            "while ready:",
        ),
        by="loops",
    ),
    # The caller's end, and conversations
    _mutant(
        "a stream that has ended still accepts messages",
        (_STREAM, "Stream._finished", "self._http2.close(self._call)", "pass"),
        by="stream",
    ),
    _mutant(
        "a client waits for ever on a connection that has failed silently",
        (_STREAM, "Stream", "_patience = 6", "_patience = 10**6"),
        by="stream",
    ),
    _mutant(
        "a machine that dies during a long call is noticed after minutes",
        (_STREAM, "Stream._count_silence", "socket.SO_KEEPALIVE, is_late", "socket.SO_KEEPALIVE, False"),
        by="stream",
    ),
    _mutant(
        "a client pings a server that owes it no answer",
        (_STREAM, "Stream._count_silence", "self._answered < self._sent and", ""),
        by="stream",
    ),
    _mutant(
        "a client does not notice the end of a call without a status",
        (_STREAM, "Stream._listen", "if is_end:", "if False:"),
        by="stream",
    ),
    _mutant(
        "a thread produces answers faster than its client reads them",
        (_METHODS, "Conversation.say", "self._sent.acquire()", "pass"),
        by="methods",
    ),
    _mutant(
        "empty requests do not count towards the limit on waiting ones",
        (_METHODS, "Conversation.received", "len(data) + HEAD_BYTES", "len(data)"),
        by="methods",
    ),
]
