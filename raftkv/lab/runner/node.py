"""A small key-value node: the disk, the timers, the network and the state machine around a lab solution.

The solution, such as "Raft on one page", has the rules of Raft and does no I/O. This module turns each timeout, RPC
and reply into a call of one of its handlers, and carries out what the handler asks for. Read `RaftNode.step` first.

Each timer and each peer has a thread, and gRPC serves each incoming RPC on a thread of its pool. One lock protects all
state, and no thread holds it while it waits for the network.
"""

import itertools
import json
import random
import secrets
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from pathlib import Path
from queue import Full, Queue
from typing import Any

import grpc

from raftkv.common.protocol.lab import LAB_STATUS
from raftkv.common.system import timed_waits
from raftkv.core.storage.disk import OS_DISK, replace_file
from raftkv.lab.interface import LEADER, AppendEntries, Entry, Request, Saved
from raftkv.lab.program import Program
from raftkv.lab.runner import messages
from raftkv.lab.runner.console import Console
from raftkv.wire import raft_pb2 as wire
from raftkv.wire.raft_pb2_grpc import RaftNodeStub

RPC_TIMEOUT_S = 2.0
CLIENT_TIMEOUT_S = 5.0
MAX_WAITING_CLIENTS = 32  # each occupies a thread of the server, and peers need threads too
MAX_REQUEST_BYTES = 16_384
MAX_ENTRIES_PER_RPC = 200  # together, these two keep a message below gRPC's limit of 4 MiB
CHANNEL_OPTIONS = [
    ("grpc.enable_http_proxy", 0),
    # By default, gRPC waits up to two minutes before it reconnects. A restarted peer would start elections meanwhile.
    ("grpc.initial_reconnect_backoff_ms", 100),
    ("grpc.max_reconnect_backoff_ms", 200),
]


class Storage:
    """The persistent state of figure 2 in the Raft paper, as one JSON file."""

    def __init__(self, file: Path) -> None:
        self.file = file
        self.saved: Saved = (0, None, (Entry(0),))
        if file.exists():
            state = json.loads(file.read_bytes())
            self.saved = (state["current_term"], state["voted_for"], tuple(Entry(*entry) for entry in state["log"]))

    def save(self, state: Saved) -> None:
        """Make the state durable. A crash at any moment leaves either the old state or the new one."""
        if state != self.saved:
            term, vote, log = state
            text = json.dumps({"current_term": term, "voted_for": vote, "log": log})
            # This writes a temporary file, syncs it, renames it, and syncs the directory to make the new name durable.
            replace_file(OS_DISK, str(self.file), text.encode()).close()
            self.saved = state


class RaftNode:
    """One member of a cluster. `members` has the address of each member by its id, including this one."""

    def __init__(self, program: Program, id: int, members: dict[int, str], storage: Storage, console: Console) -> None:
        self.program = program
        self.members = members
        self.storage = storage
        self.console = console
        self.raft = program.new_node(id, tuple(peer for peer in members if peer != id), storage.saved)
        """The solution's object, with the role, the term, the log and the commit index."""
        self.lock = timed_waits.condition()
        self.timer_reset = timed_waits.event()
        self.outboxes = {peer: Queue[Request](maxsize=64) for peer in self.raft.peers}
        self.leaders: dict[int, int] = {}
        """The leader of each term, as far as this node has heard from it."""
        self.data: dict[str, str] = {}
        """The state machine. It is not saved: a restarted node applies its log again."""
        self.last_applied = 0
        self.waiting: set[str | int] = set()
        """The commands of the writes, and the numbers of the reads, for which clients wait."""
        self.read_numbers = itertools.count(time.time_ns() // 1000)  # a restart must not reuse numbers
        self.services = [messages.service(self.request_vote, self.append_entries, self.serve_client)]

    def start(self, address: str, election_timeout_s: float, heartbeat_interval_s: float) -> grpc.Server:
        """Start the threads, and serve the three RPCs at this address."""
        # With SO_REUSEPORT, which is gRPC's default, a second node could bind the same port and get half of the calls.
        server = grpc.server(ThreadPoolExecutor(2 * MAX_WAITING_CLIENTS), options=[("grpc.so_reuseport", 0)])
        server.add_generic_rpc_handlers(self.services)
        server.add_insecure_port(address)
        server.start()
        threading.Thread(target=self.run_election_timer, args=[election_timeout_s], daemon=True).start()
        threading.Thread(target=self.run_heartbeat_timer, args=[heartbeat_interval_s], daemon=True).start()
        for peer in self.raft.peers:
            threading.Thread(target=self.run_sender, args=[peer], daemon=True).start()
        return server

    # ---- The solution and the state machine

    def step(self, handler: str, *arguments: object) -> Any:
        """Call one handler of the solution, carry out its effects, and return its reply."""
        with self.lock, self.console.exit_on_error():
            reply, effects = self.program.call(self.raft, handler, *arguments)
            # The disk comes first: a vote or an acknowledgement is a promise that has to survive a crash.
            self.storage.save(effects.saved)
            for peer, request in effects.sent:
                with suppress(Full):  # Raft tolerates lost messages, so a slow peer need not block this node
                    self.outboxes[peer].put_nowait(request)
            if effects.has_reset_timer or self.raft.role == LEADER:
                self.timer_reset.set()
            self.console.report_step(self.raft, arguments, reply)
            self.apply_committed_entries()
            self.waiting -= {read for read, _ in effects.answered}
            self.lock.notify_all()
            return reply

    def apply_committed_entries(self) -> None:
        """Every node applies the same entries in the same order, so all nodes have the same data."""
        for entry in self.raft.log[self.last_applied + 1 : self.raft.commit_index + 1]:
            self.last_applied += 1
            if entry.command and entry.command.startswith("SET "):
                _, key, value = entry.command.rpartition(" #")[0].split(" ", 2)
                self.data[key] = value
                self.waiting.discard(entry.command)
            self.console.report_applied(self.last_applied, entry)

    # ---- Timers

    def run_election_timer(self, timeout_s: float) -> None:
        """Start an election unless the timer is reset in time. Random timeouts make split votes rare (section 5.2)."""
        while True:
            self.timer_reset.wait(random.uniform(timeout_s, 2 * timeout_s))
            with self.lock:
                if not self.timer_reset.is_set() and self.raft.role != LEADER:
                    self.step("on_election_timeout")
                self.timer_reset.clear()

    def run_heartbeat_timer(self, interval_s: float) -> None:
        """Let a leader contact its followers so often that their election timers do not expire."""
        while True:
            time.sleep(interval_s)
            with self.lock:
                if self.raft.role == LEADER:
                    self.step("on_heartbeat_timeout")

    # ---- RPCs between nodes

    def run_sender(self, peer: int) -> None:
        """Send the solution's requests to one peer, and pass each reply back to the solution."""
        stub = RaftNodeStub(grpc.insecure_channel(self.members[peer], CHANNEL_OPTIONS))
        identity = messages.identity(self.raft.id, peer, self.members)
        while True:
            request = self.outboxes[peer].get()
            try:
                if isinstance(request, AppendEntries):
                    request = request._replace(entries=request.entries[:MAX_ENTRIES_PER_RPC])
                    reply = stub.AppendEntries(messages.encode_request(request, identity), timeout=RPC_TIMEOUT_S)
                    self.step("on_append_reply", peer, request, messages.decode(reply))
                else:
                    vote = stub.RequestVote(messages.encode_request(request, identity), timeout=RPC_TIMEOUT_S)
                    self.step("on_vote_reply", peer, request, messages.decode(vote))
            except grpc.RpcError as error:  # no retry is needed here: the next heartbeat or election is one
                self.console.report_failed_rpc(peer, request, error)

    def request_vote(self, request: wire.RequestVoteRequest, context: grpc.ServicerContext) -> Any:
        return self.serve_peer("on_request_vote", request.candidate_id, request, context)

    def append_entries(self, request: wire.AppendEntriesRequest, context: grpc.ServicerContext) -> Any:
        """Serve the RPC AppendEntries, and remember the leader in order to redirect clients to it."""
        with self.lock:
            reply = self.serve_peer("on_append_entries", request.leader_id, request, context)
            self.leaders[request.term] = request.leader_id
            return reply

    def serve_peer(self, handler: str, peer: int, request: messages.WireRequest, context: grpc.ServicerContext) -> Any:
        """Pass a request to the solution if it comes from this cluster. `context.abort` ends the RPC by raising."""
        if peer not in self.raft.peers or request.identity != messages.identity(peer, self.raft.id, self.members):
            context.abort(grpc.StatusCode.FAILED_PRECONDITION, "this is a lab node of another cluster")
        reply = self.step(handler, peer, messages.decode(request))
        if reply is None:
            context.abort(grpc.StatusCode.ABORTED, "the request was dropped")
        with self.console.exit_on_error():
            return messages.encode_reply(reply)

    # ---- The RPC for clients

    def serve_client(self, request: wire.ServeClientRequest, context: grpc.ServicerContext) -> wire.ServeClientReply:
        """Serve `SET key value` or `GET key`. A reply without `success` promises that nothing was done."""
        if len((text := request.request).encode()) > MAX_REQUEST_BYTES:
            context.abort(grpc.StatusCode.INVALID_ARGUMENT, f"a request may have at most {MAX_REQUEST_BYTES} bytes")
        with self.lock:
            leader = self.raft.id if self.raft.role == LEADER else self.leaders.get(self.raft.current_term, 0)
            reply = wire.ServeClientReply(success=True, leader_id=leader, leader_address=self.members.get(leader, ""))
            if text == LAB_STATUS:
                reply.values.append(messages.status(self.raft, leader, self.last_applied, len(self.data), self.members))
                return reply
            self.console.report_client(text)
            match text.split(" ", 2):
                case _ if self.raft.role != LEADER:
                    reply.success = False
                case ["SET", _, _]:
                    # The random suffix tells this client's entry from that of another client with the same text.
                    self.submit("on_write", f"{text} #{secrets.token_hex(6)}", context)
                case ["GET", "LEADER"]:
                    pass  # raft.proto reserves this request, which asks only for `leader_id`
                case ["GET", key]:
                    # Even a read needs Raft: another leader may have been elected, and may have changed the key.
                    self.submit("on_read", next(self.read_numbers), context)
                    if key not in self.data:
                        context.abort(grpc.StatusCode.NOT_FOUND, "there is no such key")
                    reply.data = self.data[key]
                case _:
                    context.abort(grpc.StatusCode.INVALID_ARGUMENT, "expected SET key value, or GET key")
            return reply

    def submit(self, handler: str, operation: str | int, context: grpc.ServicerContext) -> None:
        """Pass a write or a read to the solution, and wait until it is done. Waiting releases the caller's lock."""
        if len(self.waiting) >= MAX_WAITING_CLIENTS:
            context.abort(grpc.StatusCode.RESOURCE_EXHAUSTED, "too many clients are waiting")
        self.waiting.add(operation)
        self.step(handler, operation)
        self.lock.wait_for(lambda: operation not in self.waiting or self.raft.role != LEADER, CLIENT_TIMEOUT_S)
        if operation in self.waiting:
            self.waiting.remove(operation)
            # This leader or the next may still commit a write, so the client must not be told that it has failed.
            context.abort(grpc.StatusCode.UNAVAILABLE, "no majority has confirmed the request")
