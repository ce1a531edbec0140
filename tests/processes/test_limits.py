"""A node at a limit names it to the client, in its log, in its metrics and to DOCTOR, and serves again afterwards."""

import json
import os
import re
import resource
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing
from http.client import HTTPConnection

import grpc
import pytest

from raftkv import NotApplied, Put
from raftkv.common.protocol.lock_keys import key_of
from raftkv.common.protocol.operations import encode_operations
from raftkv.server.services.admission.lease_limit import MIN_LEASES
from raftkv.tools.doctor.diagnosis import diagnose
from raftkv.wire import raft_pb2 as wire
from raftkv.wire.etcd import rpc_pb2 as rpc
from tests.modules.client.real_nodes import call_lease, leases
from tests.modules.server.services.admission.test_lease_limit import grant
from tests.support.long_tests import slow_test
from tests.support.platforms import needs_linux
from tests.support.processes import ROOT, free_addresses, wait_until
from tests.support.settings import STEADY

pytestmark = slow_test


def call(node, path, request):
    with grpc.insecure_channel(node.address) as channel:
        return channel.unary_unary(path)(request.SerializeToString(), timeout=30)


def ask_for_lease(node, ttl):
    return call(node, "/etcdserverpb.Lease/LeaseGrant", rpc.LeaseGrantRequest(TTL=ttl))


def grant_in_batch(node, ids):
    batch = encode_operations([grant(id, 86400) for id in ids], 0, 0)
    return call(node, "/RaftNode/ServeClient", wire.ServeClientRequest(batch=batch))


def watch(node, opened):
    connection = opened.enter_context(closing(HTTPConnection(node.address, timeout=30)))
    connection.request("POST", "/v3/watch", json.dumps({"create_request": {"key": "YQ=="}}))
    return opened.enter_context(connection.getresponse()).readline().decode()


def metrics_at(address):
    with closing(HTTPConnection(address, timeout=30)) as connection:
        connection.request("GET", "/metrics")
        return connection.getresponse().read().decode()


def assert_reported(node, client, what, fix):
    wait_until(lambda: f"has reached its limit of {what}," in node.whole_log, "the warning")
    findings = diagnose(client).findings
    assert {each.name for each in findings if each.level == "critical"} == {"limit_reached"}
    assert fix in findings[0].mend


def test_leases_are_limited_in_all_apis_while_locks_and_jobs_go_on(make_cluster):
    cluster = make_cluster(size=3, settings={**STEADY, "MAX_STATE_BYTES": "128KiB"})
    cluster.start()
    with cluster.client(timeout=30) as client:
        client.queue("mails").put("mail")
        grant_in_batch(leader := cluster.leader(), range(1, MIN_LEASES + 1))
        for node in cluster.nodes:
            with pytest.raises(grpc.RpcError, match=r"too many leases.*MAX_STATE_BYTES allows 1000") as refused:
                ask_for_lease(node, 86400)
            assert refused.value.code() is grpc.StatusCode.RESOURCE_EXHAUSTED
            ask_for_lease(node, 60)
        with pytest.raises(grpc.RpcError, match="too many leases"):
            grant_in_batch(leader, [-1])
        with pytest.raises(NotApplied, match="too many leases") as refused:
            client.lease(86400).grant()
        assert refused.value.code == "RESOURCE_EXHAUSTED"
        assert_reported(leader, client, "leases", "MAX_STATE_BYTES")

        client.transfer_leadership()
        with client.lock("nightly", ttl=600), client.queue("mails").take(30):
            assert client.transaction(then=[Put("result", "1", ttl=86400)])
        assert call_lease(client, "LeaseKeepAlive", ID=client.entry("result").lease).TTL == 86400
        assert leases(client) >= {*range(1, MIN_LEASES + 1)}
        with pytest.raises(NotApplied, match="too many leases"):
            client.lease(86400).grant()
        with ThreadPoolExecutor(4) as threads:
            [*threads.map(lambda id: call_lease(client, "LeaseRevoke", ID=id), range(1, 11))]
        assert client.lease(86400).grant().is_alive


def test_observer_of_an_election_waits_for_a_free_watch(make_cluster, caplog):
    cluster = make_cluster(size=1, settings={"MAX_WATCHES": 1})
    cluster.start()
    with ThreadPoolExecutor(1) as thread, cluster.client(timeout=30) as client:
        leaders = client.election("chief").observe()
        with client.watch("a") as only:
            client.set("a", "1")
            assert (next(only).key, next(leaders)) == (b"a", None)
            leader = thread.submit(next, leaders)
            wait_until(lambda: "MAX_WATCHES" in caplog.text or leader.done(), "the refusal")
            lease = client.lease(600).grant()  # a real candidate would compete for the watch
            client.transaction(then=Put(key_of(b"chief", lease.id), "me", lease))
        assert leader.result(30) == b"me"


def test_watches_are_limited(make_cluster):
    cluster = make_cluster(size=1, settings={"MAX_WATCHES": 1})
    cluster.start()
    with cluster.client(timeout=30) as client, client.watch("a") as first:
        client.set("a", "1")
        next(first)
        with pytest.raises(NotApplied, match="MAX_WATCHES") as refused:
            next(client.watch("b"))
        assert refused.value.code == "RESOURCE_EXHAUSTED"
        assert_reported(cluster[1], client, "watches", "MAX_WATCHES")


@pytest.mark.builtin_transport  # grpcio serves no HTTP
def test_streams_are_limited_and_the_manual_lists_every_limit(make_cluster):
    cluster = make_cluster(size=1, settings={"MAX_CLIENT_STREAMS": 1, "MAX_SHARE_PER_ADDRESS": 1})
    cluster.start()
    node = cluster.leader()
    with ExitStack() as opened, cluster.client() as client:
        assert ["MAX_CLIENT_STREAMS" in watch(node, opened) for _ in range(6)] == [False] * 5 + [True]
        assert_reported(node, client, "streams of etcd's API", "MAX_CLIENT_STREAMS")
    unused = [f'raftkv_limit_used{{limit="{name}"}} 0\n' for name in ("other_streams", "watches")]
    wait_until(lambda: all(line in metrics_at(node.address) for line in unused), "the end of the streams")
    manual = (ROOT / "docs/operating/limits.md").read_text()
    assert {
        name for name in re.findall(r'limit="(\w+)"', metrics_at(node.address)) if f"`{name}`" not in manual
    } == set()


@needs_linux
@pytest.mark.builtin_transport  # grpcio does not count connections
@pytest.mark.parametrize("what", ["connections", "open files"])
def test_node_without_connections_says_so(make_cluster, what):
    [monitoring] = free_addresses(1)
    settings = {"MAX_SHARE_PER_ADDRESS": 1, "MONITORING_LISTEN": monitoring}
    cluster = make_cluster(size=1, is_forked=False, settings=settings)
    cluster[1].start(open_files=200)
    node = cluster.leader()
    metrics_at(monitoring)  # the node has imported all that it needs
    if what == "open files":
        resource.prlimit(node.pid, resource.RLIMIT_NOFILE, (len(os.listdir(f"/proc/{node.pid}/fd")) + 20, 200))
    with ExitStack() as opened, cluster.client(timeout=2) as client:
        wait_until(lambda: sum("ulimit -Hn" in watch(node, opened) for _ in range(10)) == 10, "refusals")
        with pytest.raises(NotApplied, match="ulimit -Hn"):
            client.set("k", "v")
        assert_reported(node, client, what, "LimitNOFILE")
        assert f'raftkv_limit_reached{{limit="{what.replace(" ", "_")}"}} 1' in metrics_at(monitoring)
    with cluster.client(timeout=30) as client:
        assert client.set_if_absent("k", "v")
