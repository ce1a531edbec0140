"""The README's commands in a clone, in an environment that has only grpcio and grpcio-tools."""

import re
import subprocess
import sys

import pytest

from tests.support.processes import ROOT, free_addresses, wait_until


@pytest.fixture(scope="module")
def python(tmp_path_factory):
    environment = tmp_path_factory.mktemp("environment")
    subprocess.run([sys.executable, "-m", "venv", "--without-pip", environment], check=True)
    pip = [sys.executable, "-m", "pip", "--python", environment]
    subprocess.run([*pip, "install", "--no-compile", "grpcio", "grpcio-tools"], check=True)
    return environment / "Scripts/python.exe"


def test_three_nodes_replicate_stop_at_ctrl_c_and_keep_their_data(python, start):
    addresses = free_addresses(3)

    def start_nodes(*ids):
        nodes = [start(python, ROOT / "raft_node.py", id, *addresses) for id in ids]
        for id, node in zip(ids, nodes, strict=True):
            node.wait_for(f"node {id} ready on {addresses[id - 1]}\n")
        return nodes

    def client(*commands):
        return start(python, ROOT / "client.py", addresses[1], "--timeout=60", "-c", *commands).finish()

    nodes = start_nodes(1, 2, 3)
    assert re.match(r"OK\nblue\n.*leader", client("SET colour blue", "GET colour", "STATUS"), re.S)
    dump = python, ROOT / "storage.py", r"data\node-1"
    wait_until(lambda: "SET colour blue" in start(*dump).finish(), "the log of a running node has the entry")
    nodes[0].stop()
    assert client("SET city Łódź") == "OK\n"
    for node in nodes[1:]:
        node.stop()
    for node in nodes:
        assert "no fastcrc" in node.log
        assert len(re.findall(r"(?i).*production.*", node.log)) == 1
    assert "SET city" in start(python, ROOT / "storage.py", r"data\node-2").finish()
    start_nodes(1, 2)
    assert client("GET colour", "GET city") == "blue\nŁódź\n"


def test_stubs_of_protoc_and_of_the_folder_generated_call_a_node(python, start):
    program = """
import grpc, sys
sys.path.append(sys.argv[1])
import generated.raft_pb2, raft_pb2, raft_pb2_grpc
request = generated.raft_pb2.ServeClientRequest(request="GET colour")
with grpc.insecure_channel(sys.argv[2]) as channel:
    call = channel.unary_unary("/RaftNode/ServeClient", None, generated.raft_pb2.ServeClientReply.FromString)
    print(call(request.SerializeToString(), 60).data)
    print(raft_pb2_grpc.RaftNodeStub(channel).ServeClient(raft_pb2.ServeClientRequest(request="GET colour"), 60).data)
"""
    [address] = free_addresses(1)
    start(python, ROOT / "raft_node.py", 1, address).wait_for("ready on")
    start(python, ROOT / "client.py", address, "--timeout=60", stdin=b"SET colour blue\r\n").finish()
    start(
        python, "-m", "grpc_tools.protoc", f"-I{ROOT}", "--python_out=.", "--grpc_python_out=.", "raft.proto"
    ).finish()
    assert start(python, "-c", program, ROOT, address).finish() == "blue\nblue\n"
