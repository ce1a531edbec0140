"""A member that stops completes the calls that it has accepted, and one that starts refuses none."""

import http.client
import signal
import socket
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing

import grpc
import pytest

from raftkv.common.rpc import frames
from raftkv.wire.etcd import rpc_pb2 as rpc
from tests.harness.etcd.restarts import MISSING, restart_under_etcd_clients
from tests.support.bare_rpc import Bare, message
from tests.support.etcd_calls import Calls, Watching
from tests.support.long_tests import long_test, slow_test
from tests.support.processes import Cluster, wait_until


@pytest.fixture
def cluster(tmp_path):
    with Cluster(tmp_path, 3, is_forked=True) as cluster:
        cluster.start()
        cluster.wait_caught_up()
        yield cluster


def test_write_that_crosses_the_notice_of_the_stop_gets_a_response_or_refused(cluster):
    node = cluster.followers()[0]
    host, _, port = node.address.rpartition(":")
    put = rpc.PutRequest(key=b"k", value=b"v").SerializeToString()
    with Bare(socket.create_connection((host, int(port)))) as client:
        client.say(frames.PREFACE, frames.settings())
        client.begin(1, "/etcdserverpb.KV/Put")
        client.say(message(1, put, frames.END_STREAM))
        assert client.read_response(1)[1]["grpc-status"] == "0"
        node.terminate(signal.SIGTERM)
        client.hear_until(frames.GOAWAY)
        headers = frames.frame(frames.HEADERS, frames.END_HEADERS, 3, client.block("/etcdserverpb.KV/Put"))
        client.say(headers, message(3, put, frames.END_STREAM))
        heard = client.hear_the_end()
        last_accepted = min(frames.number_in(one.payload[:4]) for one in heard if one.kind == frames.GOAWAY)
        statuses = [client.fields(one).get("grpc-status") for one in heard if one.kind == frames.HEADERS]
    assert statuses[-1:] == (["0"] if last_accepted == 3 else [])
    assert node.wait(60).status == 0


@slow_test
def test_single_renewal_that_was_accepted_before_the_stop_gets_its_response(cluster):
    node = cluster.followers()[0]
    host, _, port = node.address.rpartition(":")
    with Calls(node.address) as calls:
        renewal = rpc.LeaseKeepAliveRequest(ID=calls.Lease.LeaseGrant(TTL=600).ID).SerializeToString()
    with Bare(socket.create_connection((host, int(port)))) as client:
        client.say(frames.PREFACE, frames.settings())
        client.begin(1, "/etcdserverpb.Lease/LeaseKeepAlive")
        client.begin(3, "/etcdserverpb.Maintenance/Status")  # its response shows that the first call is accepted
        client.say(message(3, b"", frames.END_STREAM))
        client.read_response(3)
        node.terminate(signal.SIGTERM)
        for _ in "the notice", "the last accepted call":
            client.hear_until(frames.GOAWAY)
        client.say(message(1, renewal))
        [response] = (one.payload[5:] for one in client.hear_the_end() if one.kind == frames.DATA)
    assert rpc.LeaseKeepAliveResponse.FromString(response).TTL == 600


@slow_test
def test_calls_that_cannot_succeed_get_an_error_when_the_member_stops(cluster):
    """A waiting Lock keeps the member busy, so that a client of HTTP/1.1 can be seen to be sent away meanwhile."""
    node = cluster.followers()[0]
    web = http.client.HTTPConnection(node.address, timeout=30)

    def is_sent_away():
        web.request("GET", "/version")
        with web.getresponse() as response:
            return response.read() and response.will_close

    with Calls(node.address) as calls, ThreadPoolExecutor() as pool, closing(web):
        calls.Lock.Lock(name=b"lock")
        waiting = pool.submit(calls.Lock.Lock, name=b"lock")
        wait_until(lambda: calls.KV.Range(key=b"lock/", range_end=b"lock0").count == 2, "the second call waits", 30)
        assert not is_sent_away()
        node.terminate(signal.SIGTERM)
        wait_until(is_sent_away, "the member asks to close the connection", 30)
        assert waiting.exception().code() is grpc.StatusCode.UNAVAILABLE
        assert waiting.exception().details() == "etcdserver: server stopped"


@slow_test
def test_member_that_has_just_started_waits_for_its_leader(cluster):
    cluster.stop()
    first, *others = cluster.nodes
    cluster.configure({"ELECTION_TIMEOUT": 10})  # which lengthens its timeout
    first.start()
    cluster.configure({})
    with Calls(first.address, ("hasleader", "true")) as calls, Watching(calls) as watching:
        assert not calls.Maintenance.Status().leader
        for node in others:
            node.start()
        assert watching.create(key=b"k").created
        calls.KV.Put(key=b"k", value=b"v", timeout=60)
        assert watching.events(1)[0][1:3] == (b"k", b"v")


@long_test
@pytest.mark.skipif(bool(MISSING), reason=MISSING)
def test_rolling_restarts_fail_no_call_of_the_go_client_and_end_no_watch(cluster):
    calls, failures = restart_under_etcd_clients(cluster, 9)
    assert calls
    assert failures == []
