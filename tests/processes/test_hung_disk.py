"""What a member reports and admits while its disk hangs."""

import sys
import urllib.request
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack

import grpc
import pytest

from raftkv import Client
from raftkv.common.protocol.relay import HEADER
from raftkv.tools.doctor.diagnosis import diagnose
from raftkv.wire import raft_pb2 as wire
from raftkv.wire.raft_pb2_grpc import RaftNodeStub
from raftkv.wire.standard.health_pb2 import HealthCheckResponse
from tests.support.etcd_calls import Calls, Watching
from tests.support.hung_disks import hung_disk, node_with_hanging_disk, slow_disk
from tests.support.long_tests import slow_test
from tests.support.processes import ROOT, run, unexpected_in, wait_until

REQUIRES_LEADER = "hasleader", "true"
FAST_SYNC_S = 0.0
"""The thread that reads the clients' connections syncs, and so is blocked."""
SLOW_SYNC_S = 0.01
"""The timer syncs."""
_WITHOUT_REAL_SYNCS = "import os; os.fsync = os.fdatasync = lambda descriptor: None"
_NEVER_HUNG = "from raftkv.server.node.monitors import disk_monitor; disk_monitor.STALL_S = 3600"


@pytest.fixture
def stack(make_cluster):
    with ExitStack() as stack:
        yield stack


def start(make_cluster, sync_s, prelude="", **options):
    cluster = make_cluster(is_forked=False, **options)
    cluster.program = node_with_hanging_disk(sync_s=sync_s, prelude=prelude)
    cluster.program[1] = _WITHOUT_REAL_SYNCS + cluster.program[1]
    cluster.start()
    client = cluster.client(timeout=60)
    for _ in range(30):  # the leader measures its disk
        client.set("key", "old")
    cluster.wait_caught_up()
    return cluster, client


def watch_key(stack, calls):
    watch = stack.enter_context(Watching(calls))
    assert watch.create(key=b"key").created
    return watch


def health_of(calls):
    check = calls.channel.unary_unary("/grpc.health.v1.Health/Check", None, HealthCheckResponse.FromString)
    return check(b"", timeout=30).status


def findings_of(client):
    return {each.name: (each.level, *each.members) for each in diagnose(client).findings}


@pytest.mark.parametrize(
    ("role", "sync_s", "transport"),
    [
        ("leader", FAST_SYNC_S, "builtin"),
        pytest.param("leader", SLOW_SYNC_S, "builtin", marks=slow_test),
        pytest.param("leader", FAST_SYNC_S, "grpcio", marks=slow_test),
        pytest.param("follower", FAST_SYNC_S, "builtin", marks=slow_test),
    ],
)
def test_hung_member_says_so_and_recovers(make_cluster, stack, role, sync_s, transport):
    cluster, client = start(make_cluster, sync_s, settings={"TRANSPORT": transport})
    node = cluster.leader_first()[role == "follower"]
    calls = stack.enter_context(Calls(node.address))
    plain_watch = watch_key(stack, calls)
    watch = watch_key(stack, stack.enter_context(Calls(node.address, REQUIRES_LEADER)))
    health = calls.channel.unary_stream("/grpc.health.v1.Health/Watch", None, HealthCheckResponse.FromString)(b"", 90)
    assert next(health).status == HealthCheckResponse.SERVING
    calls.Lock.Lock(name=b"lock")
    waiter = stack.enter_context(ThreadPoolExecutor()).submit(calls.Lock.Lock, name=b"lock", timeout=60)
    wait_until(lambda: len(client.keys("lock")) == 2, "a second caller waits for the lock")
    cluster.wait_caught_up()

    with hung_disk(node):
        assert client.incr("count") == 1
        client.set("key", "new")
        with pytest.raises(grpc.RpcError, match="etcdserver: no leader"):
            next(watch.responses)
        assert "the disk of this member hangs" in waiter.exception().details()
        assert next(health).status == HealthCheckResponse.NOT_SERVING
        assert health_of(calls) == HealthCheckResponse.NOT_SERVING
        assert calls.Maintenance.Status().errors == ["etcdserver: no leader"]
        with pytest.raises(grpc.RpcError, match="there is no connection available"):
            calls.KV.Put(key=b"refused")
        serve = calls.channel.unary_unary("/RaftNode/ServeClient", None, wire.ServeClientReply.FromString)
        reply = serve(wire.ServeClientRequest(request="SET refused 1").SerializeToString(), 30)
        assert (reply.success, reply.leader_id) == (False, 0)
        rows = client.status()
        assert sorted(row.role for row in rows) == ["follower", "follower", "leader"]
        assert [(row.id, row.leader_id) for row in rows if row.is_hung] == [(node.id, 0)]
        findings = findings_of(client)
        assert findings["hung_disk"] == ("warning", node.id)
        assert not findings.keys() & {"cut_off", "unreachable"}
        printed = run([sys.executable, str(ROOT / "client.py"), node.address, "status"], ROOT, 60).stdout
        assert f"member {node.id} is hung" in printed
        assert "has waited 5 s for its disk" in node.log

    assert next(health).status == HealthCheckResponse.SERVING
    assert plain_watch.events(1)[0][2] == b"new"
    assert calls.KV.Range(key=b"count").kvs[0].value == b"1"
    assert not calls.KV.Range(key=b"refused").kvs
    assert not unexpected_in(node.log)


def test_deposed_leader_relays_new_calls_to_its_successor(make_cluster, stack):
    cluster, client = start(make_cluster, SLOW_SYNC_S, _NEVER_HUNG)
    node = cluster.leader_first()[0]
    stub = RaftNodeStub(stack.enter_context(Calls(node.address)).channel)
    with hung_disk(node):
        assert client.incr("count") == 1
        wait_until(lambda: stub.Status(wire.StatusRequest(), 30).disk.is_deposed, "the leader learns of its successor")
        assert stub.ServeClient(wire.ServeClientRequest(request="SET key new"), 30, [(HEADER, "1")]).success
        assert client.get("key") == b"new"
    assert not unexpected_in(node.log)


@slow_test
@pytest.mark.parametrize("size", [1, 3])
def test_stall_refuses_no_call_if_no_member_can_advance(make_cluster, stack, size):
    cluster, client = start(make_cluster, FAST_SYNC_S, size=size)
    node = cluster.leader_first()[0]
    calls = stack.enter_context(Calls(node.address))
    watch = watch_key(stack, stack.enter_context(Calls(node.address, REQUIRES_LEADER)))
    with ExitStack() as disks:
        for each in cluster.nodes:
            disks.enter_context(hung_disk(each))
        write = client.set_async("key", "new")
        wait_until(lambda: "for its disk" in node.log, "the node logs the stall")
        later_write = cluster.client(timeout=60).incr_async("count")
        assert findings_of(client)["hung_disk"][0] == "critical"
        assert health_of(calls) == HealthCheckResponse.SERVING
        assert not any(row.is_hung for row in client.status())
        with pytest.raises(OSError, match=r"503|timed out"):
            urllib.request.build_opener(urllib.request.ProxyHandler({})).open(f"http://{node.address}/livez", timeout=2)
    write.result()
    assert later_write.result() == 1
    if size == 1:  # three members hold an election now, which may end the watch
        assert watch.events(1)[0][2] == b"new"


@slow_test
@pytest.mark.parametrize("size", [1, 3])
def test_leader_finishes_a_stalled_write_before_it_syncs_the_next(make_cluster, size):
    cluster, client = start(make_cluster, FAST_SYNC_S, size=size)
    leader = cluster.leader_first()[0]
    other = cluster.client(timeout=60)
    other.set("other", "old")
    cluster.wait_caught_up()
    with ExitStack() as disks:
        for node in cluster.nodes:
            disks.enter_context(slow_disk(node, 6.0 if node is leader else 5.9))
        first = client.set_async("key", "new")
        wait_until(lambda: "for its disk" in leader.log, "the leader logs the stall")
        second = other.set_async("other", "new")
        first.result()
        assert leader.log.count("has waited 5 s") == 1
        second.result()
    assert cluster.leader_first()[0] is leader


@slow_test
@pytest.mark.parametrize("size", [1, 3])
def test_doctor_logs_in_at_a_member_whose_disk_hangs(make_cluster, stack, size):
    cluster, _ = start(make_cluster, FAST_SYNC_S, size=size)
    node = cluster.leader_first()[0]
    calls = stack.enter_context(Calls(node.address))
    calls.Auth.UserAdd(name="root", password="secret")
    calls.Auth.UserGrantRole(user="root", role="root")
    calls.Auth.AuthEnable()
    client = stack.enter_context(Client(node.address, user="root", password="secret", timeout=60))
    client.set("key", "old")
    with hung_disk(node):
        write = client.set_async("key", "new")
        wait_until(lambda: "for its disk" in node.log, "the node logs the stall")
        doctor = run(
            [sys.executable, str(ROOT / "client.py"), node.address, "--user", "root:secret", "doctor"], ROOT, 60
        )
        assert "for its disk to finish a sync" in doctor.stdout
    write.result()


@slow_test
def test_locks_are_kept_and_taken_while_all_disks_are_slow(make_cluster, stack):
    cluster, client = start(make_cluster, FAST_SYNC_S, settings={"ELECTION_TIMEOUT": 5, "LEASE_DURATION": 0.2})
    earlier = stack.enter_context(cluster.client(timeout=2)).lock("earlier")
    later = stack.enter_context(cluster.client(timeout=60)).lock("later")
    assert earlier.acquire()
    with ExitStack() as disks:
        for node in cluster.nodes:
            disks.enter_context(slow_disk(node, 0.6))
        for number in range(14):  # these take longer than the locks' ttl
            client.set("key", "slow")
            if number == 2:  # the leader has noticed its slow disk, and no longer syncs on the clients' thread
                assert later.acquire(timeout=0.1)
        assert earlier.locked()
        assert later.locked()
