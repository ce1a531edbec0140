"""Translates the messages of the lab's second part: commands in entries, notes in votes, and snapshots in chunks."""

import ast
import json
from collections.abc import Iterable, Iterator
from typing import Any, Final

import grpc

from raftkv.lab.interface import AppendEntries, Entry
from raftkv.lab.part2.interface import Command, InstallSnapshot, Reply, Request, Snapshot, SnapshotReply, VoteReply
from raftkv.lab.runner import messages
from raftkv.wire import raft_pb2 as wire

_CHUNK_BYTES: Final = 1 << 20


def snapshot_service(install_snapshot: messages.Method) -> grpc.GenericRpcHandler:
    method = grpc.stream_stream_rpc_method_handler(
        install_snapshot, wire.InstallSnapshotRequest.FromString, wire.InstallSnapshotReply.SerializeToString
    )
    return grpc.method_handlers_generic_handler("RaftNode", {"InstallSnapshot": method})


def encode_request(request: Request, header: wire.Identity) -> Any:
    """Return the message, or for an InstallSnapshot the list of the stream's messages."""
    if isinstance(request, InstallSnapshot):
        return [*_encode_snapshot(request, header)]
    if isinstance(request, AppendEntries):
        request = request._replace(entries=tuple(map(_with_command_as_json, request.entries)))
    return messages.encode_request(request, header)


def decode_request(message: messages.WireRequest) -> Request:
    request: Any = messages.decode(message)
    if isinstance(request, AppendEntries):
        entries = (entry_from_json(term, text and json.loads(text)) for term, text in request.entries)
        return request._replace(entries=tuple(entries))
    decoded: Request = request
    return decoded


def decode_snapshot(first: wire.InstallSnapshotRequest, chunks: Iterable[wire.InstallSnapshotRequest]) -> Request:
    """Raises ValueError if the stream has ended early, or holds no state."""
    data = b"".join(chunk.data for chunk in chunks)
    if len(data) != first.size:
        raise ValueError("the snapshot is incomplete")
    snapshot = Snapshot(first.last_index, first.last_term, state_from_text(data.decode()))
    return InstallSnapshot(first.term, snapshot, messages.decode_note(first.time_ms))


def encode_reply(reply: Reply) -> Any:
    if isinstance(reply, VoteReply):
        note = messages.encode_note(reply.note)
        return wire.RequestVoteReply(term=reply.term, vote_granted=bool(reply.granted), remaining_lease=note)
    if isinstance(reply, SnapshotReply):
        note = messages.encode_note(reply.note)
        return wire.InstallSnapshotReply(term=reply.term, success=bool(reply.success), match_index=note, done=True)
    return messages.encode_reply(reply)


def decode_reply(message: messages.WireReply | wire.InstallSnapshotReply) -> object:
    if isinstance(message, wire.RequestVoteReply):
        return VoteReply(message.term, message.vote_granted, messages.decode_note(message.remaining_lease))
    if isinstance(message, wire.InstallSnapshotReply):
        return SnapshotReply(message.term, message.success, messages.decode_note(message.match_index))
    return messages.decode(message)


def entry_from_json(term: int, command: Any) -> Entry:
    """JSON has turned a Command into a list."""
    return Entry(term, Command(*command) if isinstance(command, list) else command)  # type: ignore[arg-type]


def state_from_text(text: str) -> Any:
    """Parse the `repr` of a snapshot's state, which unlike JSON keeps tuples, sets and int keys. Raises ValueError."""
    try:
        return ast.literal_eval(text)
    except ValueError, SyntaxError, TypeError, MemoryError, RecursionError:
        raise ValueError(
            "a snapshot's state may hold only dicts, lists, tuples, sets, strings, ints and None"
        ) from None


def _with_command_as_json(entry: Entry) -> Entry:
    command: object = entry.command
    if not isinstance(command, Command | str | None):
        raise TypeError(f"gRPC can carry a command only if it is a Command, a str or None, not {command!r}")
    return entry if command is None else Entry(entry.term, json.dumps(command, ensure_ascii=False))


def _encode_snapshot(request: InstallSnapshot, header: wire.Identity) -> Iterator[wire.InstallSnapshotRequest]:
    index, term, state = request.snapshot
    data = repr(state).encode()
    yield wire.InstallSnapshotRequest(
        identity=header,
        term=request.term,
        leader_id=header.sender,
        last_index=index,
        last_term=term,
        time_ms=messages.encode_note(request.note),
        size=len(data),
    )
    for offset in range(0, len(data), _CHUNK_BYTES):
        yield wire.InstallSnapshotRequest(offset=offset, data=data[offset : offset + _CHUNK_BYTES])
