"""Nodes and programs on other systems, as far as they can be imitated, and under a web framework's reloader."""

import json
import os
import random
import sys
import tomllib
import urllib.request
from pathlib import Path

import google_crc32c
import pytest
from packaging.requirements import Requirement

from raftkv import RaftNode
from raftkv.common.protocol.checksum import crc32c
from tests.support.certificates import Authority
from tests.support.long_tests import slow_test, slow_variants
from tests.support.platforms import MACOS, WINDOWS
from tests.support.processes import ROOT, free_addresses, run

PROGRAMS = Path(sys.executable).parent


def python(directory, program, *words, **variables):
    return run([sys.executable, "-c", program, *map(str, words)], directory, 120, env=os.environ | variables)


def on_windows(directory, *command):
    (directory / "sitecustomize.py").write_text("if True:" + WINDOWS)
    return run([*map(str, command)], directory, 120, env=os.environ | {"PYTHONPATH": str(directory)})


@pytest.mark.parametrize(
    "command",
    [
        [PROGRAMS / "raftkv-etcd"],
        *([PROGRAMS / "raftkv", name] for name in ("setup", "apply", "init", "app")),
        [sys.executable, ROOT / "client.py", "setup"],
        [sys.executable, "-m", "raftkv", "apply"],
    ],
    ids=lambda command: " ".join(Path(word).name for word in command),
)
@slow_variants
def test_programs_for_production_point_to_wsl_in_one_line(tmp_path, command):
    done = on_windows(tmp_path, *command)
    assert (done.status, ["use WSL" in line for line in done.stderr.splitlines()]) == (1, [True]), done.stderr


def test_send_to_a_peer_that_does_not_read_returns_on_macos(tmp_path):
    program = """
import queue
from raftkv.common.rpc import frames
from raftkv.common.rpc.stream import Stream
with socket.create_server(("127.0.0.1", 0)) as server:
    stream = Stream(f"127.0.0.1:{server.getsockname()[1]}", "/a/b", print, (ends := queue.SimpleQueue()).put)
    peer, _ = server.accept()
    largest = 2**31 - 1
    peer.sendall(frames.frame(frames.SETTINGS, 0, 0, b"\\0\\4" + largest.to_bytes(4, "big")))
    peer.sendall(frames.frame(frames.WINDOW_UPDATE, 0, 0, (largest - 65535).to_bytes(4, "big")))
    received = b""
    while frames.frame(frames.SETTINGS, 1, 0, b"") not in received:  # its acknowledgement
        received += peer.recv(1000)
    for _ in range(50):
        stream.send(bytes(1_000_000))
    peer.shutdown(socket.SHUT_WR)
    ends.get(timeout=60)  # the stream's own thread is not blocked either
"""
    done = python(tmp_path, MACOS + program)
    assert done.status == 0, done.stderr


@slow_test
def test_node_on_macos_raises_its_limit_of_descriptors_no_further_than_poll_allows(tmp_path):
    program = """
import resource
from raftkv import RaftNode
limits = [(256, resource.RLIM_INFINITY)]
resource.getrlimit, resource.setrlimit = lambda _: limits[-1], lambda _, new: limits.append(new)
RaftNode(1, sys.argv[1], "data").close()
print(limits[-1][0])
"""
    assert python(tmp_path, MACOS + program, *free_addresses(1)).stdout == "10240\n"


@pytest.mark.builtin_transport
@slow_test
def test_members_with_tls_replicate_on_macos(tmp_path):
    authority = Authority(tmp_path)
    program = """
from raftkv import RaftNode
ca, cert, key, *addresses = sys.argv[1:]
settings = {"PEER_TLS_CA": ca, "PEER_TLS_CERT": cert, "PEER_TLS_KEY": key}
with RaftNode(1, addresses, "1", settings) as node, RaftNode(2, addresses, "2", settings):
    node.client(60).set("k", bytes(1_000_000))
"""
    done = python(tmp_path, MACOS + program, authority.ca, *authority.issue("member"), *free_addresses(2))
    assert done.status == 0, done.stderr


@pytest.mark.parametrize(("machine", "has_wheels"), [("x86_64", False), ("arm64", True)])
def test_intel_macs_get_versions_that_have_wheels(machine, has_wheels):
    project = tomllib.loads((ROOT / "pyproject.toml").read_text())["project"]
    requirements = [*map(Requirement, project["dependencies"])]
    mac = {"sys_platform": "darwin", "platform_machine": machine}
    for name, version in ("bcrypt", "5.1.0"), ("cryptography", "51.0.1"):
        applying = [
            each for each in requirements if each.name == name and (not each.marker or each.marker.evaluate(mac))
        ]
        assert all(version in each.specifier for each in applying) == has_wheels


def test_checksums_are_those_of_earlier_releases():
    assert crc32c(bytes(32)) == 0x8A9136AA, "RFC 3720, B.4"
    data = random.Random(0).randbytes(100_000)
    for size in (*range(600), 16_383, 16_384, len(data)):
        for start in 0, 1, 0xFFFFFFFF, size * 40_000:
            assert crc32c(data[:size], start) == google_crc32c.extend(start, data[:size])


@slow_test
@pytest.mark.parametrize("implementation", ["python", "upb"])
def test_start_and_doctor_name_protobuf_without_its_extension(tmp_path, implementation):
    program = """
import sys
from raftkv import RaftNode
from raftkv.tools.doctor.diagnosis import diagnose
with RaftNode(1, sys.argv[1], "data") as node:
    node.client(60).set("k", "v")
    print([finding.problem for finding in diagnose(node.client(60)).findings])
"""
    done = python(tmp_path, program, *free_addresses(1), PROTOCOL_BUFFERS_PYTHON_IMPLEMENTATION=implementation)
    assert done.status == 0, done.stderr
    assert {"protobuf runs without" in text for text in (done.stderr, done.stdout)} == {implementation == "python"}


@slow_test
def test_error_of_a_node_names_flasks_reloader(tmp_path):
    [address] = free_addresses(1)
    (tmp_path / "app.py").write_text(f"""
import flask, raftkv
node = raftkv.RaftNode(1, "{address}", "data")
flask.Flask(__name__).run(port=0, use_reloader=True)
""")
    done = run([sys.executable, "app.py"], tmp_path, 120)
    assert "Flask's reloader runs this program twice" in done.stderr.splitlines()[-1]


@pytest.mark.builtin_transport
def test_pages_for_etcds_tools_have_the_version_of_the_setting(tmp_path):
    [address] = free_addresses(1)

    def page(path):
        with urllib.request.build_opener(urllib.request.ProxyHandler({})).open(f"http://{address}{path}") as response:
            return response.read().decode()

    with RaftNode(1, address, tmp_path, {"ETCD_VERSION": "3.6.6"}):
        assert json.loads(page("/version")) == {"etcdserver": "3.6.6", "etcdcluster": "3.6.0"}
        assert 'etcd_server_version{server_version="3.6.6"} 1' in page("/metrics")
        assert json.loads(page("/debug/vars"))["file_descriptor_limit"] > 0


@slow_test
def test_node_waits_for_its_stop_signal_despite_a_default_timeout_of_sockets(tmp_path):
    program = """
import signal, socket, sys, threading
from raftkv import Client
from raftkv.tools.daemon.main import main

def write_and_stop():
    with Client(sys.argv[2], timeout=60) as client:
        client.set("k", "v")
    signal.raise_signal(signal.SIGTERM)

socket.setdefaulttimeout(0.001)
threading.Thread(target=write_and_stop, daemon=True).start()
sys.exit(main())
"""
    done = python(tmp_path, program, 1, *free_addresses(1))
    assert done.status == 0, done.stderr
