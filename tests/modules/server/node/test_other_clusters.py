"""A host name may lead to a node of another cluster, since the address of a stopped container can be given to a new
one."""

import grpc
import pytest

from raftkv.common.rpc import stream
from tests.support.compiled import plain_only
from tests.support.etcd_calls import Calls
from tests.support.long_tests import slow_test
from tests.support.nodes import STEADY, Members
from tests.support.processes import wait_until


@plain_only
@slow_test
def test_follower_sends_nothing_to_a_leader_of_another_cluster(tmp_path, monkeypatch):
    ours, other = Members(tmp_path / "ours", 2, STEADY), Members(tmp_path / "other", 1)
    ours.start()
    leader = ours.elect(1)
    other.start()
    foreign = other.leader()
    places = [(host, int(port)) for host, port in (each.addresses[1].split(":") for each in (ours, other))]
    connect = stream.connect
    tried = []

    def redirect(place, seconds):
        if place == places[0]:
            tried.append(place)
            place = places[1]
        return connect(place, seconds)

    monkeypatch.setattr(stream, "connect", redirect)
    before = foreign.host.revision
    try:
        with Calls(ours.addresses[2]) as calls:
            wait_until(lambda: leader.host.etcd_api_enabled, "both members take etcd's requests")
            with pytest.raises(grpc.RpcError):
                calls.KV.Put(key=b"k", value=b"v", timeout=1.0)
            with pytest.raises(grpc.RpcError):
                calls.Cluster.MemberAdd(peerURLs=["http://127.0.0.1:1"], isLearner=True, timeout=1.0)
            assert tried
            assert foreign.host.revision == before
            assert list(foreign.host.membership.addresses) == [1]
            monkeypatch.setattr(stream, "connect", connect)
            calls.KV.Put(key=b"k", value=b"v", timeout=10.0)
    finally:
        ours.close()
        other.close()
