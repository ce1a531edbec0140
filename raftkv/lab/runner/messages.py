"""Translates between the lab's messages and those of raft.proto."""

from collections.abc import Callable, Mapping
from typing import Any

import grpc

from raftkv.common.protocol.lab import LAB_PROTOCOL, LAB_VERSION
from raftkv.lab.interface import AppendEntries, AppendReply, Entry, Reply, Request, RequestVote, Server, VoteReply
from raftkv.lab.part2 import interface as part2
from raftkv.server.peers.membership import digest_of
from raftkv.wire import raft_pb2 as wire

type WireRequest = wire.RequestVoteRequest | wire.AppendEntriesRequest
type WireReply = wire.RequestVoteReply | wire.AppendEntriesReply
type Method = Callable[[Any, grpc.ServicerContext], Any]


def service(request_vote: Method, append_entries: Method, serve_client: Method) -> grpc.GenericRpcHandler:
    """Return the service RaftNode with these three RPCs. gRPC responds to all others with UNIMPLEMENTED."""

    def unary(method: Method, request_type: Any) -> Any:
        return grpc.unary_unary_rpc_method_handler(
            method, request_type.FromString, lambda reply: reply.SerializeToString()
        )

    methods = {
        "RequestVote": unary(request_vote, wire.RequestVoteRequest),
        "AppendEntries": unary(append_entries, wire.AppendEntriesRequest),
        "ServeClient": unary(serve_client, wire.ServeClientRequest),
    }
    return grpc.method_handlers_generic_handler("RaftNode", methods)


def identity(sender: int, recipient: int, members: Mapping[int, str]) -> wire.Identity:
    """Return the header that keeps a request away from real nodes, and from lab nodes with other members."""
    return wire.Identity(protocol=LAB_PROTOCOL, sender=sender, recipient=recipient, members_digest=digest_of(members))


def encode_request(request: Request, header: wire.Identity) -> Any:
    if isinstance(request, RequestVote):
        return wire.RequestVoteRequest(identity=header, candidate_id=header.sender, **request._asdict())
    return wire.AppendEntriesRequest(
        identity=header,
        term=request.term,
        leader_id=header.sender,
        prev_log_index=request.prev_log_index,
        prev_log_term=request.prev_log_term,
        entries=map(_encode_entry, request.entries),
        leader_commit=request.leader_commit,
        round=encode_note(request.note),
    )


def encode_reply(reply: Reply) -> WireReply:
    if isinstance(reply, VoteReply):
        return wire.RequestVoteReply(term=reply.term, vote_granted=bool(reply.granted))
    return wire.AppendEntriesReply(term=reply.term, success=bool(reply.success), round=encode_note(reply.note))


def decode(message: WireRequest | WireReply) -> Request | Reply:
    if isinstance(message, wire.RequestVoteRequest):
        return RequestVote(message.term, message.last_log_index, message.last_log_term)
    if isinstance(message, wire.RequestVoteReply):
        return VoteReply(message.term, message.vote_granted)
    note = decode_note(message.round)
    if isinstance(message, wire.AppendEntriesReply):
        return AppendReply(message.term, message.success, note)
    entries = tuple(Entry(entry.term, None if entry.payload else entry.operation) for entry in message.entries)
    return AppendEntries(
        message.term, message.prev_log_index, message.prev_log_term, entries, message.leader_commit, note
    )


def status(raft: Server, leader: int, applied: int, keys: int, members: Mapping[int, str]) -> bytes:
    """Return the encoded response to LAB_STATUS."""
    return wire.StatusReply(
        version=LAB_VERSION,
        id=raft.id,
        role=raft.role,
        term=raft.current_term,
        leader_id=leader,
        commit_index=raft.commit_index,
        applied_index=applied,
        last_log_index=len(raft.log) - 1 + (raft.log_offset if isinstance(raft, part2.Server) else 0),
        keys=keys,
        members=[wire.Member(id=id, address=address) for id, address in members.items()],
    ).SerializeToString()


def _encode_entry(entry: Entry) -> wire.LogEntry:
    if entry.command is None:  # the payload distinguishes a no-op from a solution's own command "NO-OP"
        return wire.LogEntry(term=entry.term, operation="NO-OP", payload=b"\0")
    if not isinstance(entry.command, str):
        raise TypeError(f"gRPC can carry a command only if it is a str or None, not {entry.command!r}")
    return wire.LogEntry(term=entry.term, operation=entry.command)


def encode_note(note: object) -> int:
    """Encode a note for an unsigned field, such as `round`. A negative note is in two's complement."""
    if not (isinstance(note, int) and -(2**63) <= note < 2**63):
        raise TypeError(f"gRPC can carry a note only if it is an int of 64 bits, not {note!r}")
    return note % 2**64


def decode_note(number: int) -> int:
    return number if number < 2**63 else number - 2**64
