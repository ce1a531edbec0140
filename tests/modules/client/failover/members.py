"""A model of the members as clients see them, in virtual time. It has no log: elections and commits are timers."""

from raftkv.common.protocol.cluster_ids import etcd_id_of
from raftkv.common.protocol.operations import Code, Status, decode_batch
from raftkv.common.protocol.relay import PING
from raftkv.common.protocol.versions import STATE_VERSION
from raftkv.common.rpc import StatusCode
from raftkv.wire import raft_pb2 as wire
from raftkv.wire.etcd import rpc_pb2 as rpc
from raftkv.wire.etcd.kv_pb2 import Event, KeyValue

ELECTION_TIMEOUT_S = 0.5
HUNG_AFTER_S = 5.2
"""When a member reports that its disk hangs."""
DEPOSED_AFTER_S = 2.0
"""When a leader whose disk hangs has learned of its successor."""
CLUSTER_ID = bytes(range(16))


class Members:
    def __init__(self, world, size):
        self.world = world
        self.all = [Member(self, id) for id in range(1, size + 1)]
        self.leader = self.all[0]
        self.term = 1
        self.revision = 1
        self.commit_s = 0.005
        self.state_version = STATE_VERSION
        self.changes = {}
        """Key -> the revisions at which it was written."""

    def __getitem__(self, id):
        return self.all[id - 1]

    def connected(self):
        return [member for member in self.all if member.is_in_quorum]

    def commit(self, key):
        self.revision += 1
        self.changes.setdefault(key, []).append(self.revision)
        for member in self.connected():
            self.world.after(member.lag_s, member.apply, self.revision, key)

    def lose(self, member):
        """The others no longer hear from this member."""
        member.is_in_quorum = False
        if member is self.leader:
            self.leader = None
            self.world.after(ELECTION_TIMEOUT_S, self._announce, 0)
            self.world.after(2 * ELECTION_TIMEOUT_S, self._elect)

    def _elect(self):
        self.leader = self.connected()[0]
        self.term += 1
        self._announce(self.leader.id)

    def _announce(self, leader_id):
        for member in self.connected():
            member.term = self.term
            member.follow(leader_id)


class Member:
    def __init__(self, cluster, id):
        self.cluster = cluster
        self.world = cluster.world
        self.id = id
        self.address = f"member-{id}:1"
        self.term = self.leader_id = self.revision = 1
        self.is_running = self.is_in_quorum = True
        self.is_frozen = self.reports_hang = self.is_deposed = False
        self.lag_s = 0.0
        """How long after the commit it applies a write."""
        self.history_search_s = 0.0
        """How long it needs before it serves a new watch."""
        self.streams = {}
        """Open stream -> the member that serves it, which is another one if it is relayed."""
        self._watches = {}
        """Stream -> its only watch, whose `start_revision` is the first revision that has not been sent."""

    # ---- faults ------------------------------------------------------------------------------------------------------

    def kill(self):
        self.is_running = False
        self.cluster.lose(self)
        for member in self.cluster.all:
            for stream, server in member.streams.copy().items():
                if self in (member, server):
                    stream.fail("the connection was reset")

    def restart(self):
        def start():
            self.is_running = True
            self.leader_id = 0

        self.kill()
        self.world.after(1.5, start)
        self.world.after(2.0, self.recover)

    def freeze(self):
        self.is_frozen = True
        self.cluster.lose(self)

    def partition(self):
        """Clients still reach the member, and the other members do not."""
        self.cluster.lose(self)
        self.streams = {stream: self if server is self else None for stream, server in self.streams.items()}
        self.world.after(ELECTION_TIMEOUT_S, self.follow, 0)

    def hang_disk_unreported(self):
        """Until a member notices the hang, it keeps reporting its last role, and responds to pings."""
        self.cluster.lose(self)

    def hang_disk(self):
        def report():
            self.reports_hang = True
            self.follow(0)

        self.hang_disk_unreported()
        self.world.after(DEPOSED_AFTER_S, setattr, self, "is_deposed", self.leader_id == self.id)
        self.world.after(HUNG_AFTER_S, report)

    def recover(self):
        self.is_running = self.is_in_quorum = True
        self.is_frozen = self.reports_hang = self.is_deposed = False
        self.term = self.cluster.term
        self.follow(self.cluster.leader.id)
        for key in self.cluster.changes:
            self.apply(self.cluster.revision, key)

    def follow(self, leader_id):
        """A change of leader ends the relays, and the calls at the former leader."""
        has_led = self.leader_id == self.id
        self.leader_id = leader_id
        for stream, server in self.streams.copy().items():
            if server is not self or (has_led and stream.method == "ServeClientStream"):
                stream.fail("the leader has changed")

    # ---- requests ----------------------------------------------------------------------------------------------------

    def accept(self, stream):
        server = self.cluster[self.leader_id] if stream.asks_for_relay and self.leader_id else self
        self.streams[stream] = server
        if not (self.is_running and server.is_running):
            stream.fail("connection refused")
        elif self.reports_hang and stream.method != "Status":
            stream.fail("the disk hangs")

    def receive(self, stream, data):
        server = self.streams.get(stream)
        if server is None or self.is_frozen or server.is_frozen:
            return
        if stream.method == "Status":
            stream.respond(server.status())
        elif stream.method == "Watch":
            server._serve_watch(stream, rpc.WatchRequest.FromString(data))
        else:
            server._serve_call(stream, wire.ClientRequest.FromString(data))

    def status(self):
        return wire.StatusReply(
            id=self.id,
            role="leader" if self.leader_id == self.id else "follower",
            term=self.term,
            leader_id=self.leader_id,
            cluster_id=CLUSTER_ID,
            members=[wire.Member(id=member.id, address=member.address) for member in self.cluster.all],
            reachability={},
            disk={"is_deposed": self.is_deposed},
            serves_requests=True,
            state_version=self.cluster.state_version,
        )

    def _serve_call(self, stream, request):
        if request.call == PING:
            stream.respond(wire.ClientReply(id=request.id, status=self.status()))
        elif self.leader_id != self.id:
            code = StatusCode.FAILED_PRECONDITION.value[0]
            stream.respond(wire.ClientReply(id=request.id, code=code, details="not the leader"))
        elif request.batch:
            self.world.after(self.cluster.commit_s, self._write, stream, request)
        elif self is self.cluster.leader:
            header = self._header(self.cluster.revision)
            is_renewal = request.call == "LeaseKeepAlive"
            result = (
                rpc.LeaseKeepAliveResponse(header=header, TTL=10) if is_renewal else rpc.RangeResponse(header=header)
            )
            stream.respond(wire.ClientReply(id=request.id, results=[{"response": result.SerializeToString()}]))

    def _write(self, stream, request):
        if self is self.cluster.leader:
            operations = decode_batch(request.batch).operations
            for operation in operations:
                if operation.code is Code.SET:
                    self.cluster.commit(operation.key)
            stream.respond(wire.ClientReply(id=request.id, session=1, statuses=bytes([Status.DONE] * len(operations))))

    # ---- watches -----------------------------------------------------------------------------------------------------

    def apply(self, revision, key):
        if self.is_in_quorum:
            self.revision = max(self.revision, revision)
            for stream, watch in self._watches.items():
                if watch.key == key:
                    self._send_events(stream, watch)

    def _serve_watch(self, stream, request):
        header = self._header(self.revision)
        watch = request.create_request
        if request.HasField("progress_request"):
            if stream in self._watches and self._watches[stream].start_revision <= self.revision + 1:
                stream.respond(rpc.WatchResponse(header=header, watch_id=-1))
        elif watch.start_revision < 0:
            stream.respond(rpc.WatchResponse(header=header, watch_id=-1, created=True, canceled=True))
        elif request.HasField("create_request"):
            stream.respond(rpc.WatchResponse(header=header, watch_id=watch.watch_id, created=True))
            self.world.after(self.history_search_s, self._send_events, stream, watch)

    def _send_events(self, stream, watch):
        self._watches[stream] = watch
        changes = self.cluster.changes.get(watch.key, ())
        if revisions := [revision for revision in changes if watch.start_revision <= revision <= self.revision]:
            watch.start_revision = revisions[-1] + 1
            events = [Event(kv=KeyValue(key=watch.key, mod_revision=revision)) for revision in revisions]
            stream.respond(
                rpc.WatchResponse(header=self._header(self.revision), watch_id=watch.watch_id, events=events)
            )

    def _header(self, revision):
        return rpc.ResponseHeader(cluster_id=etcd_id_of(CLUSTER_ID), member_id=self.id, revision=revision)
