"""A node that TLS refuses, since its host has no member, still gets the status."""

from queue import SimpleQueue

import pytest

from raftkv import RaftNode
from raftkv.server.config import NodeConfig
from raftkv.server.node.tls import server_tls
from raftkv.server.peers.membership import Membership
from raftkv.server.peers.transport.status_poll import StatusPoll
from tests.support.certificates import Authority
from tests.support.processes import free_addresses


@pytest.mark.builtin_transport
def test_refused_host_learns_the_members_and_the_leader_but_nothing_about_the_keys(tmp_path):
    authority, [address], replies = Authority(tmp_path), free_addresses(1), SimpleQueue()
    own, other = authority.issue("own", ("127.0.0.1",)), authority.issue("other", ("127.0.0.2",))
    settings = {"TLS_CERT": str(own.cert), "TLS_KEY": str(own.key), "TLS_CA": str(authority.ca)}
    tls = server_tls(NodeConfig(tls_cert=other.cert, tls_key=other.key, tls_ca=authority.ca)).members
    with RaftNode(1, address, tmp_path / "node", settings) as node:
        node.client(60, ca=authority.ca, cert=own.cert, key=own.key).set("k", "v")
        StatusPoll(60, lambda _, reply: replies.put(reply)).ask(
            Membership(2, {2: "127.0.0.2:1"}, tls=tls), {1: address}
        )
        status = replies.get(timeout=60)
    assert (status.committed_members, status.leader_id, status.members[0].address) == ([1], 1, address)
    assert not status.keys
