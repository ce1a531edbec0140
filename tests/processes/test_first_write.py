"""Nodes that start together survive their leader from the first write on. tests/modules/core/raft/test_founders.py has
the rules."""

import pytest

from tests.support.certificates import Authority
from tests.support.etcd_calls import Calls
from tests.support.long_tests import slow_test


@slow_test
@pytest.mark.parametrize("api", ["native", "etcd", pytest.param("TLS", marks=pytest.mark.builtin_transport)])
def test_leader_may_be_killed_right_after_the_first_write(make_cluster, tmp_path, api):
    cluster = make_cluster(size=3)
    if api == "TLS":
        authority = Authority(tmp_path)
        files = authority.issue("node", ("127.0.0.1",))
        cluster.configure({"TLS_CERT": files.cert, "TLS_KEY": files.key, "TLS_CA": authority.ca})
        cluster.ca = authority.ca
    cluster.start(cluster.nodes)  # with named nodes, it does not wait for a leader
    with cluster.client(60) as client:
        if api == "etcd":
            with Calls(cluster[1].address) as calls:
                calls.KV.Put(key=b"k", value=b"v")
        else:
            client.set("k", "v")
        cluster.leader().kill()
        assert client.get("k") == b"v"
