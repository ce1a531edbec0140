"""Nodes that listen on another address than the one that the others connect to, and clusters with IPv6."""

import json
import socket
import subprocess
import sys
from contextlib import contextmanager

import pytest

from raftkv import Client
from raftkv.tools.local.calls import call
from raftkv.wire.etcd import rpc_pb2 as rpc
from tests.support.long_tests import slow_test
from tests.support.platforms import needs_loopback_addresses
from tests.support.processes import ROOT, free_port


def has_ipv6() -> bool:
    try:
        with socket.create_server(("::1", 0), family=socket.AF_INET6):
            return True
    except OSError:
        return False


needs_ipv6 = pytest.mark.skipif(not has_ipv6(), reason="this machine has no IPv6 loopback address")


@contextmanager
def node(directory, *words: str):
    command = [sys.executable, str(ROOT / "raft_node.py"), *words, "--data-dir", "data"]
    with subprocess.Popen(command, cwd=directory, stdout=subprocess.PIPE, stderr=subprocess.PIPE, text=True) as process:
        try:
            yield process
        finally:
            process.terminate()


@needs_loopback_addresses
def test_node_listens_elsewhere_than_its_address_says(tmp_path):
    """As with address translation. Nothing listens on port 1 of 127.0.0.2."""
    port = free_port()
    with node(tmp_path, "1", "127.0.0.2:1", "--listen", f"127.0.0.1:{port}") as process:
        assert process.stdout.readline() == "node 1 ready on 127.0.0.2:1\n"
        with Client([f"127.0.0.1:{port}"]) as client:
            client.set("k", "v")
            assert client.get("k") == b"v"
            assert [member.address for member in client.members()] == ["127.0.0.2:1"]


@slow_test
@needs_ipv6
@needs_loopback_addresses
def test_port_alone_listens_on_all_addresses(tmp_path):
    port = free_port()
    with node(tmp_path, "1", "127.0.0.2:1", "--listen", f":{port}") as process:
        process.stdout.readline()
        for host in ("127.0.0.1", "[::1]", "localhost"):
            with Client([f"{host}:{port}"]) as client:
                client.set("k", host)


@slow_test
@needs_ipv6
def test_cluster_works_with_ipv6(steady):
    members = steady
    members.addresses = {id: address.replace("127.0.0.1", "[::1]") for id, address in members.addresses.items()}
    members.start()
    leader = members.elect(1)
    follower = members.followers()[0]
    with Client([follower.host.membership.addresses[follower.host.membership.me]]) as client:
        client.set("k", "v")
        assert {member.id: member.address for member in client.members()} == members.addresses
    # A follower asks the leader for the read index.
    address = members.addresses[follower.host.membership.me]
    response = call(address, "/etcdserverpb.KV/Range", rpc.RangeRequest(key=b"k"), rpc.RangeResponse, 10.0)
    assert response.kvs[0].value == b"v"
    program = [sys.executable, str(ROOT / "client.py"), address, "--json", "-c", "GET k", "-c", "STATUS"]
    done = subprocess.run(program, capture_output=True, text=True, timeout=30, check=True)
    found, status = map(json.loads, done.stdout.splitlines())
    assert found["value"] == "v"
    assert {row["address"] for row in status["value"]} == set(members.addresses.values())
    assert leader.status().role == "leader"
