"""Mutants of threads, limits, requests from other clusters, sockets and recovery."""

from __future__ import annotations

from tests.mutants.mutant import Mutant, Patch

_LOG, _NODE, _SERVER, _PEER_CALLS = (
    "storage/segmented_log.py",
    "node/node.py",
    "services/server.py",
    "services/peer_calls.py",
)
_STORAGE, _MEMBERSHIP, _CORE_LOCK = "storage/storage.py", "peers/membership.py", "node/replica_lock.py"
_PEER_SENDER, _CALLS = "peers/sender.py", "rpc/counting/calls.py"
_TEST_MEMBERSHIP = ("tests/peers/test_membership.py",)
_SENDER = ("tests/peers/test_sender.py", "tests/peers/test_sender_streams.py")
_TEST_SERVER = ("tests/services/test_server.py",)

SHARED = [
    Mutant(
        "heartbeats wait in the clients' queue",
        (
            Patch(
                _SERVER,
                "Server.serve",
                "wire.AppendEntriesRequest, peers.answer, peer",
                "wire.AppendEntriesRequest, peers.answer, client",
            ),
        ),
        _TEST_SERVER,
    ),
    Mutant(
        "requests for votes wait in the clients' queue",
        (
            Patch(
                _SERVER,
                "Server.serve",
                "wire.RequestVoteRequest, peers.answer, peer",
                "wire.RequestVoteRequest, peers.answer, client",
            ),
        ),
        _TEST_SERVER,
    ),
    Mutant(
        "heartbeats wait for requests with entries",
        (
            Patch(
                _PEER_SENDER,
                "PeerSender._send_append",
                "len(appends.deadlines) < limit",
                "sum(len(each.deadlines) for each in self._streams.values()) < self._limits.max_appends",
            ),
        ),
        _SENDER,
    ),
    Mutant(
        "requests for votes wait for unanswered heartbeats",
        (
            Patch(
                _PEER_SENDER,
                "PeerSender._send_call",
                "len(self._calls) >= _MAX_SMALL",
                "len(self._calls) + sum(len(appends.deadlines) for appends in self._streams.values()) >= _MAX_SMALL",
            ),
        ),
        _SENDER,
    ),
    Mutant(
        "a heartbeat that is not answered holds back the next one",
        (Patch(_PEER_SENDER, "PeerSender._send_append", "else _MAX_SMALL", "else 1"),),
        _SENDER,
    ),
    Mutant(
        "a stream whose answers can't be understood is kept",
        (
            Patch(
                _PEER_SENDER,
                "PeerSender._append_answered",
                "except DecodeError:\n    appends.cancel()",
                "except DecodeError:\n    pass",
            ),
        ),
        _SENDER,
    ),
    Mutant(
        "a heartbeat is held up by the disk",
        (Patch(_PEER_CALLS, "PeerCalls.append_entries", "if may_wait else self._host.delegate", ""),),
        ("tests/services/test_peer_calls.py",),
    ),
    Mutant(
        "later requests of a stream are not checked",
        (Patch(_PEER_CALLS, "PeerCalls.admit_append", "check_append_entries(request), leader", "request, leader"),),
        ("tests/services/test_peer_calls.py",),
    ),
    Mutant(
        "a stream's sender is not checked again after a membership change",
        (Patch(_PEER_CALLS, "PeerCalls.admit_append", "leader.membership is membership", "leader.membership"),),
        ("tests/services/test_peer_calls.py",),
    ),
    Mutant(
        "a member of an earlier version gets entries that it misunderstands",
        (Patch("peers/append_format.py", "encode_request", "is_strict or entry.kind is _CHECKED", "is_strict"),),
        ("tests/peers/test_append_format.py",),
    ),
    Mutant(
        "an input that a thread delegates does not wake the timer",
        (Patch(_CORE_LOCK, "ReplicaLock.delegate", "elif not self._lock.locked():\n    self._wake.set()", ""),),
        ("tests/node/test_replica_lock.py",),
    ),
    Mutant(
        "inputs that a stopping node leaves to its timer are never processed",
        (Patch(_CORE_LOCK, "ReplicaLock._run_and_release", "or self._stopping", ""),),
        ("tests/node/test_replica_lock.py",),
    ),
    Mutant(
        "one lost connection counts as two failures",
        (
            Patch(
                _PEER_SENDER,
                "PeerSender._send_append",
                "appends.interruption = interruption",
                "appends.interruption = path.interruptions",
            ),
        ),
        _SENDER,
    ),
    Mutant(
        "inputs that are delegated after the timer has ended are never processed",
        (Patch(_CORE_LOCK, "ReplicaLock.delegate", "if self._stopping:", "if False:"),),
        ("tests/node/test_replica_lock.py",),
    ),
    Mutant(
        "a caller's thread processes the inputs of others for ever",
        (Patch(_CORE_LOCK, "ReplicaLock._run_and_release", "and rounds < self._max_rounds", ""),),
        ("tests/node/test_replica_lock.py",),
    ),
    Mutant(
        "the number of waiting calls is not limited",
        (Patch(_CALLS, "Calls.enter", "if self.count >= self._max_calls:", "if False:"),),
        _TEST_SERVER,
    ),
    Mutant(
        "the number of calls that are processed at once is not limited",
        (
            Patch(
                _CALLS,
                "Calls.enter",
                "has_to_wait = self._waiting or self.count >= self._limit",
                "has_to_wait = False",
            ),
        ),
        _TEST_SERVER,
    ),
    Mutant(
        "the number of snapshots and backups that wait for a thread is not limited",
        (Patch("rpc/methods.py", "Methods.streaming", "admit(call)", "pass"),),
        _TEST_SERVER,
    ),
    Mutant(
        "a membership change is carried out although its caller has given up",
        (Patch("rpc/methods.py", "_Unary._carry_out", "if not call.is_active():", "if False:"),),
        _TEST_SERVER,
    ),
    Mutant(
        "the number of calls for the status is not limited",
        (Patch(_SERVER, "Server.serve", "cluster.status, aside, self.statuses", "cluster.status, aside, None"),),
        _TEST_SERVER,
    ),
    Mutant(
        "the size of waiting requests is not limited",
        (
            Patch(
                "services/budgets.py",
                "RequestBudget.reserve",
                "has_room = self._used + amount <= self._limit",
                "has_room = True",
            ),
        ),
        ("tests/services/test_budgets.py",),
    ),
    Mutant(
        "a request that was answered still counts towards the size of waiting ones",
        (
            Patch(
                "services/clients/client_calls.py",
                "_WaitingCall._answer",
                "self._context.requests.release(self._size, self._account)",
                "pass",
            ),
        ),
        ("tests/services/clients/test_client_calls.py",),
    ),
    Mutant(
        "heartbeats share the stream of the entries",
        (
            Patch(_PEER_SENDER, "PeerSender._send_append", "self._streams.get(has_entries)", "self._streams.get(True)"),
            Patch(_PEER_SENDER, "PeerSender._send_append", "self._open_stream(has_entries)", "self._open_stream(True)"),
        ),
        _SENDER,
    ),
    Mutant(
        "a peer's heartbeats end its stream of entries",
        (
            Patch(
                _PEER_CALLS,
                "AppendStream.received",
                "request.sender, has_entries",
                "request.sender, False",
            ),
        ),
        _TEST_SERVER,
    ),
    Mutant(
        "a stream that ends at once is opened again without a pause",
        (
            Patch(
                _PEER_SENDER,
                "PeerSender._send_append",
                "self._interrupted(has_entries, *appends.ended, interruption)",
                "self._report_unreachable(self._peer)",
            ),
        ),
        _SENDER,
    ),
    Mutant(
        "a call that has ended still counts as running",
        (Patch(_CALLS, "Calls.leave", "self.count -= 1", "pass"),),
        _TEST_SERVER,
    ),
    Mutant(
        "the number of unanswered requests with entries is not limited",
        (Patch(_PEER_SENDER, "PeerSender._send_append", "and len(appends.deadlines) < limit", ""),),
        _SENDER,
    ),
    Mutant(
        "an exception in a round does not stop the node",
        (Patch(_CORE_LOCK, "ReplicaLock._run_and_release", "self._failed = True\nself._fail(error)", "pass"),),
        ("tests/node/test_replica_lock.py",),
    ),
    Mutant(
        "an exception in a call does not stop the node",
        (Patch(_SERVER, "Server._note_bug", "self._fail(bug)", "pass"),),
        _TEST_SERVER,
    ),
    Mutant(
        "an exception while a peer's reply is processed does not stop the node",
        (Patch(_PEER_SENDER, "PeerSender._call_answered", "self._fail(bug)", "pass"),),
        _SENDER,
    ),
    Mutant(
        "an exception while a reply of a peer's stream is processed does not stop the node",
        (Patch(_PEER_SENDER, "PeerSender._append_answered", "self._fail(bug)", "pass"),),
        _SENDER,
    ),
    Mutant(
        "an exception while the end of a peer's stream is processed does not stop the node",
        (Patch(_PEER_SENDER, "PeerSender._stream_ended", "self._fail(bug)", "pass"),),
        _SENDER,
    ),
    Mutant(
        "an exception that ends a thread does not stop the node",
        (Patch("cli/node.py", "main", "threading.excepthook = lambda args:", "_ = lambda args:"),),
        ("tests/cli/test_node_program.py", "tests/node/test_node.py"),
    ),
    # Strangers
    Mutant(
        "a peer of another cluster is admitted",
        (Patch(_MEMBERSHIP, "Membership.admit", "if header.cluster_id != self.cluster_id:", "if False:"),),
        _TEST_MEMBERSHIP,
    ),
    Mutant(
        "a peer with another list of members is admitted",
        (
            Patch(
                _MEMBERSHIP,
                "Membership.admit",
                "elif header.members_digest and self.digest and header.members_digest != self.digest:",
                "elif False:",
            ),
        ),
        _TEST_MEMBERSHIP,
    ),
    Mutant(
        "a request for another member is accepted",
        (Patch(_MEMBERSHIP, "Membership.admit", "if header.recipient and header.recipient != self.me:", "if False:"),),
        _TEST_MEMBERSHIP,
    ),
    Mutant(
        "a request of a stranger is accepted",
        (
            Patch(
                _MEMBERSHIP,
                "Membership.admit",
                "or (claimed not in self.addresses and not is_of_cluster and not repairs)",
                "",
            ),
        ),
        _TEST_MEMBERSHIP,
    ),
    Mutant(
        "the sender of a peer's request is not checked",
        (Patch(_PEER_CALLS, "PeerCalls._admit", "membership.admit(request)", "pass"),),
        ("tests/services/test_peer_calls.py",),
    ),
    Mutant(
        "another member's directory is opened",
        (
            Patch(
                "storage/data_directory.py",
                "DataDirectory.open",
                "if identity.member_id != member.member_id:",
                "if False:",
            ),
        ),
        ("tests/storage",),
    ),
    Mutant(
        "another cluster's directory is opened",
        (
            Patch(
                "storage/data_directory.py",
                "DataDirectory.open",
                "elif joins or identity.members == member.members:",
                "elif True:",
            ),
        ),
        ("tests/storage",),
    ),
    Mutant(
        "two nodes share a directory",
        (Patch("storage/disk.py", "OsDisk.lock", "fcntl.LOCK_SH if shared else fcntl.LOCK_EX", "fcntl.LOCK_SH"),),
        ("tests/storage",),
    ),
    Mutant(
        "the cluster's id is not remembered",
        (
            Patch(
                "peers/registry.py",
                "PeerRegistry.learn_cluster",
                "self._storage.change_identity(replace(self._storage.identity, cluster_id=cluster_id))",
                "pass",
            ),
        ),
        ("tests/node/test_node.py",),
    ),
    Mutant(
        "the cluster's id is not sent along",
        (Patch("peers/registry.py", "PeerRegistry.learn_cluster", "sender.update_identity(self.membership)", "pass"),),
        ("tests/node/test_node.py",),
    ),
    Mutant(
        "a stopping node does not wait for writes that are about to be committed",
        (Patch(_NODE, "RaftNode.stop", "self._server.drain(grace)", "self._server.drain(0)"),),
        ("tests/node/test_node.py",),
    ),
    Mutant(
        "the algorithm is not told how far clocks may drift",
        (Patch("node/settings.py", "core_config", "clock_drift=config.clock_drift,", ""),),
        ("tests/node/test_settings.py",),
    ),
    Mutant(
        "a client writes to another cluster that answers at its addresses",
        (Patch("client/search.py", "Search.ask", "and not self._is_ours(reply)", "and False"),),
        ("tests/client/test_search.py",),
    ),
    # What a restart finds
    Mutant(
        "a restart does not sync the last batch that it has read",
        (Patch(_LOG, "SegmentedLog._pad", "writer.sync()", "pass"),),
        ("tests/storage",),
    ),
    Mutant(
        "a restart does not write the last batch again that it has read",
        (
            Patch(
                _LOG,
                "SegmentedLog.repair",
                "self._writer.write(self._end - len(self._last_frame), self._last_frame + ",
                "self._writer.write(self._end, ",
            ),
        ),
        ("tests/storage",),
    ),
    Mutant(
        "a restart does not write the metadata again that it has read",
        (
            Patch(
                _STORAGE,
                "Storage._recover",
                "self._write_metadata(metadata.hard_state, required)",
                "self.hard_state = metadata.hard_state",
            ),
        ),
        ("tests/storage",),
    ),
    # Limits and timeouts between members
    Mutant(
        "two servers share a port",
        (Patch("rpc/sockets/listening.py", "_bind", "socket.SO_REUSEADDR", "socket.SO_REUSEPORT"),),
        _TEST_SERVER,
    ),
    Mutant(
        "the server ignores its limit on messages and accepts 4 MiB",
        (Patch(_SERVER, "Server.__init__", "limits.max_message_bytes,", "4 << 20,"),),
        _TEST_SERVER,
    ),
    Mutant(
        "the limit on messages ignores the overhead of entries",
        (
            Patch(
                "node/settings.py",
                "_max_message_bytes",
                "_ENTRY_OVERHEAD * config.max_append_bytes",
                "config.max_append_bytes",
            ),
        ),
        ("tests/node/test_node.py",),
    ),
    Mutant(
        "a request for a vote has no timeout",
        (
            Patch(
                *(_PEER_SENDER, "PeerSender._send_call"),
                "self._limits.max_message_bytes,\nself._limits.timeout,",
                "self._limits.max_message_bytes,",
            ),
        ),
        _SENDER,
    ),
    Mutant(
        "a failure to send entries pauses the heartbeats",
        (
            Patch(
                *(_PEER_SENDER, "PeerSender._send_append"),
                "now < path.paused_until or now < other_path.paused_until",
                "now < max(path.paused_until for path in self._paths.values())",
            ),
        ),
        _SENDER,
    ),
    Mutant(
        "a failure to send entries pauses requests for votes",
        (
            Patch(
                *(_PEER_SENDER, "PeerSender.is_paused"),
                "self._paths[False].paused_until",
                "max(path.paused_until for path in self._paths.values())",
            ),
        ),
        _SENDER,
    ),
    Mutant(
        "only the first lost stream to a peer is reported",
        (Patch(_PEER_SENDER, "PeerSender._send_append", "appends.interruption = interruption", "pass"),),
        _SENDER,
    ),
    Mutant(
        "the pauses before a silent peer is tried again grow without limit",
        (
            Patch(
                _PEER_SENDER,
                "PeerSender._interrupted",
                "min(max(2 * path.backoff, _FIRST_BACKOFF), self._limits.max_backoff)",
                "max(2 * path.backoff, _FIRST_BACKOFF)",
            ),
        ),
        _SENDER,
    ),
    Mutant(
        "a large batch gets no more time than a heartbeat",
        (Patch(_PEER_SENDER, "PeerSender._timeout_of", "+ payload_bytes(request.entries) / SLOWEST_LINK", ""),),
        _SENDER,
    ),
    Mutant(
        "entries travel without the sender's identity",
        (
            Patch(
                _PEER_SENDER,
                "PeerSender._send_append",
                "encode_request(request, self._encoded_identities,",
                "encode_request(request, encoded_identities(wire.Identity()),",
            ),
        ),
        _SENDER,
    ),
]
