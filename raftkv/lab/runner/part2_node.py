"""Extends node.py for a solution of the lab's second part: a clock, the solution's own state machine, and snapshots."""

import json
import secrets
from collections.abc import Iterator
from pathlib import Path
from typing import Any, Final

import grpc

from raftkv.core.storage.disk import OS_DISK, replace_file
from raftkv.lab.interface import LEADER, AppendEntries, Entry, Saved
from raftkv.lab.part2.interface import Command, Host, InstallSnapshot, Request, Server, Snapshot, copy_of, due_calls
from raftkv.lab.program import Program
from raftkv.lab.runner import messages, part2_messages
from raftkv.lab.runner.console import Console, log
from raftkv.lab.runner.node import CHANNEL_OPTIONS, MAX_ENTRIES_PER_RPC, RPC_TIMEOUT_S, RaftNode, Storage
from raftkv.wire import raft_pb2 as wire
from raftkv.wire.raft_pb2_grpc import RaftNodeStub

LOG_LIMIT: Final = 5
"""So low that a few commands typed by hand leave a stopped follower in need of a snapshot."""
_MAX_ENTRIES_PER_RPC: Final = MAX_ENTRIES_PER_RPC // 6  # JSON takes six bytes for a control character


class Part2Storage(Storage):
    """Keeps the snapshot in the same file as the log, so that a crash cannot separate the saves of one handler."""

    def __init__(self, file: Path, host: Host) -> None:
        self.file = file
        self.host = host
        self.saved = (0, None, (Entry(0),))
        if file.exists():
            state = json.loads(file.read_bytes())
            entries = tuple(part2_messages.entry_from_json(*entry) for entry in state["log"])
            self.saved = (state["current_term"], state["voted_for"], entries)
            host.saved_offset = state["log_offset"]
            index, term, text = state["snapshot"]
            host.saved_snapshot = copy_of(Snapshot(index, term, part2_messages.state_from_text(text)))
        self._offset = host.saved_offset
        self._snapshot = host.saved_snapshot

    def save(self, state: Saved) -> None:
        offset = self.host.saved_offset
        snapshot = self.host.saved_snapshot
        if state == self.saved and offset == self._offset and snapshot is self._snapshot:
            return
        text = repr(snapshot.state)
        if snapshot is not self._snapshot:
            part2_messages.state_from_text(text)  # rather fail now than at the next start
        term, vote, entries = state
        fields = {"current_term": term, "voted_for": vote, "log": entries, "log_offset": offset}
        content = json.dumps(fields | {"snapshot": [snapshot.index, snapshot.term, text]})
        replace_file(OS_DISK, str(self.file), content.encode()).close()
        self.saved = state
        self._offset = offset
        self._snapshot = snapshot


class Part2Node(RaftNode):
    raft: Server
    waiting: set[Any]

    def __init__(self, program: Program, id: int, members: dict[int, str], storage: Storage, console: Console) -> None:
        super().__init__(program, id, members, storage, console)
        self.services.append(part2_messages.snapshot_service(self.install_snapshot))
        self._host = self.raft._lab_host
        self._idle_clients: list[tuple[int, int]] = []
        """The id and the last sequence number of each client whose last write has been applied."""
        self._elected_at: int | None = None
        """When this leader was elected, until it first commits."""
        self._copy_data()

    # ---- The solution and the state machine

    def step(self, handler: str, *arguments: object) -> Any:
        """Call one handler, and then `on_apply` and `on_log_full` as far as they are due."""
        raft = self.raft
        with self.lock, self.console.exit_on_error():
            was_leader = raft.role == LEADER
            commit = raft.commit_index
            offset = raft.log_offset
            reply = super().step(handler, *arguments)
            if handler == "on_read" and arguments[0] not in self.waiting:
                log.info("answers the read at once")
            self._report_first_commit(was_leader, commit)
            for kind, more in due_calls(raft):
                self.program.forget_effects(raft)
                super().step(f"on_{kind}", *more)
                match more:
                    case (int(index), Entry() as entry):
                        self.console.report_applied(index, entry)
                        self.waiting.discard(entry.command)
            if raft.log_offset != offset:
                log.info("has discarded the entries up to %d", raft.log_offset)
            self._copy_data()
            return reply

    def apply_committed_entries(self) -> None:
        """The solution applies the entries. This only passes on its responses."""
        for command, result in self.raft._lab_effects.responses:
            self.waiting.discard(command)
            log.info("responds to client %d, sequence %d with %.100r", command.client, command.sequence, result)

    def _copy_data(self) -> None:
        if self.last_applied != self.raft.last_applied:
            self.last_applied = self.raft.last_applied
            self.data = {key: value for key, (value, _) in self.raft.data.items()}

    def _report_first_commit(self, was_leader: bool, commit: int) -> None:
        if self.raft.role != LEADER:
            self._elected_at = None
        elif not was_leader:
            self._elected_at = self._host.clock()
        elif self._elected_at is not None and self.raft.commit_index > commit:
            log.info("commits for the first time, %d ms after its election", self._host.clock() - self._elected_at)
            self._elected_at = None

    def submit(self, handler: str, operation: Any, context: grpc.ServicerContext) -> None:
        """Turn a SET into a Command. The command-line client has no session, so this node lends it one."""
        if handler == "on_read":
            super().submit(handler, operation, context)
            return
        _, key, value = operation.rpartition(" #")[0].split(" ", 2)
        client, sequence = self._idle_clients.pop() if self._idle_clients else (secrets.randbits(48), 0)
        command: Any = Command(client, sequence + 1, key, value)
        super().submit(handler, command, context)  # if this raises, the write may be pending, so its session ends
        self._idle_clients.append((client, command.sequence))

    # ---- RPCs between nodes

    def identity(self, sender: int, recipient: int) -> wire.Identity:
        """Keep out nodes of the first part, and those whose leases have another length than this node assumes."""
        header = messages.identity(sender, recipient, self.members)
        header.token = f"{self._host.lease_duration} {self._host.clock_drift}".encode()
        return header

    def run_sender(self, peer: int) -> None:
        stub = RaftNodeStub(grpc.insecure_channel(self.members[peer], CHANNEL_OPTIONS))
        identity = self.identity(self.raft.id, peer)
        while True:
            request: Request = self.outboxes[peer].get()
            if isinstance(request, AppendEntries):
                request = request._replace(entries=request.entries[:_MAX_ENTRIES_PER_RPC])
            message = part2_messages.encode_request(request, identity)
            reply: Any
            try:
                if isinstance(request, InstallSnapshot):
                    handler = "on_snapshot_reply"
                    [reply] = stub.InstallSnapshot(iter(message), timeout=RPC_TIMEOUT_S * len(message))
                elif isinstance(request, AppendEntries):
                    handler = "on_append_reply"
                    reply = stub.AppendEntries(message, timeout=RPC_TIMEOUT_S)
                else:
                    handler = "on_vote_reply"
                    reply = stub.RequestVote(message, timeout=RPC_TIMEOUT_S)
            except grpc.RpcError as error:
                self.console.report_failed_rpc(peer, request, error)
            else:
                self.step(handler, peer, request, part2_messages.decode_reply(reply))

    def install_snapshot(self, stream: Iterator[Any], context: grpc.ServicerContext) -> Iterator[Any]:
        """Serve the RPC InstallSnapshot, whose first message has the header, and whose others have the chunks."""
        first = next(stream, wire.InstallSnapshotRequest())
        self._check_sender(first.leader_id, first.identity, context)
        try:
            request = part2_messages.decode_snapshot(first, stream)
        except ValueError as error:
            context.abort(grpc.StatusCode.INVALID_ARGUMENT, str(error))
        yield self._reply("on_install_snapshot", first.leader_id, request, context)

    def serve_peer(self, handler: str, peer: int, request: messages.WireRequest, context: grpc.ServicerContext) -> Any:
        self._check_sender(peer, request.identity, context)
        return self._reply(handler, peer, part2_messages.decode_request(request), context)

    def _check_sender(self, peer: int, header: wire.Identity, context: grpc.ServicerContext) -> None:
        if peer not in self.raft.peers or header != self.identity(peer, self.raft.id):
            context.abort(grpc.StatusCode.FAILED_PRECONDITION, "this is a lab node of another cluster")

    def _reply(self, handler: str, peer: int, request: Request, context: grpc.ServicerContext) -> Any:
        reply = self.step(handler, peer, request)
        if reply is None:
            context.abort(grpc.StatusCode.ABORTED, "the request was dropped")
        with self.console.exit_on_error():
            return part2_messages.encode_reply(reply)
