"""CLIENTS and DOCTOR group processes by user and program, and count their bytes."""

import json
import os

import grpc
import pytest

from raftkv import RaftNode
from raftkv.tools.doctor.client_checks import check_denials
from raftkv.tools.doctor.view import examine_cluster
from raftkv.tools.shell.commands.clients import clients
from raftkv.tools.shell.main import main
from raftkv.wire import raft_pb2 as wire
from raftkv.wire.etcd import rpc_pb2 as rpc
from tests.support.processes import free_addresses, wait_until
from tests.support.programs import run_main

SIZE = 200_000


@pytest.fixture
def address():
    return free_addresses(1)[0]


@pytest.fixture
def node(address, tmp_path, monkeypatch):
    with RaftNode(1, address, tmp_path / "data") as node:
        node.client(60).get("key")
        monkeypatch.setattr(table_of(node), "_clock", lambda: 0.0)  # so a rate equals its count
        yield node


def table_of(node):
    return node._node.server.traffic.clients


def process(node, program, pid, user="shop"):
    return table_of(node).find((user, "10.0.0.1", f"web {pid} {program} raftkv/9".encode(), b""))


def test_many_light_processes_come_before_one_busier_process(node, address):
    for pid in range(1, 101):
        process(node, "gunicorn", pid).reads += pid
    process(node, "poller", 200).reads += 500
    process(node, "gunicorn", 300, "bank").reads += 400
    lines = [" ".join(line.split()) for line in run_main(main, address, "CLIENTS").out.decode().splitlines()]
    assert lines[1:7] == [
        "shop 100 processes gunicorn 5050.0 0.0 0.0 0 B 0 B",
        *(f"10.0.0.1 web {pid} raftkv/9 {pid}.0 0.0 0.0 0 B 0 B" for pid in (100, 99, 98)),
        "shop 10.0.0.1 web 200 poller raftkv/9 500.0 0.0 0.0 0 B 0 B",
        "bank 10.0.0.1 web 300 gunicorn raftkv/9 400.0 0.0 0.0 0 B 0 B",
    ]
    found = json.loads(run_main(main, address, "--json", "-c", "CLIENTS --limit 1").out)["value"]
    assert ([row["pid"] for row in found["clients"]], found["more_clients"]) == ([200], 102)
    assert [(row["reads"], len(row["processes"])) for row in found["programs"]] == [(5050, 1)]


def test_runs_of_a_cron_job_make_one_notice_and_hide_no_other_program(node, monkeypatch):
    monkeypatch.setattr("raftkv.tools.doctor.view.PAUSE_S", 0)
    for pid in range(1, 301):
        table_of(node).note_denied(process(node, "cron.py", pid), 2, "get in 'a/'")
    table_of(node).note_denied(process(node, "billing.py", 999), 1, "set in 'b/'")
    problems = [each.problem for each in check_denials(examine_cluster(node.client(60)))]
    assert problems == [
        "300 processes of cron.py were denied 600 operations as user 'shop', last 0 s ago: get in 'a/', "
        "by web, process 1 (cron.py) at 10.0.0.1",
        "web, process 999 (billing.py) at 10.0.0.1 was denied 1 operation as user 'shop', last 0 s ago: set in 'b/'",
    ]
    assert clients(node.client(60)).denials == problems


def test_bytes_of_the_library_of_watches_and_of_single_calls_are_counted(node, address):
    def values_moved():
        return {row.pid: (row.request_bytes // SIZE, row.response_bytes // SIZE) for row in clients(client).clients}

    client = node.client(60)
    with client.watch("key") as watch:
        client.set("key", bytes(SIZE))
        next(watch)
    client.get("key")
    assert values_moved() == {os.getpid(): (1, 2)}
    with grpc.insecure_channel(address) as channel:
        for path, request in [
            ("/etcdserverpb.KV/Put", rpc.PutRequest(key=b"key2", value=bytes(SIZE))),
            ("/etcdserverpb.KV/Range", rpc.RangeRequest(key=b"key")),
            ("/etcdserverpb.KV/Range", rpc.RangeRequest(key=b"k", range_end=b"l")),
            ("/RaftNode/ServeClient", wire.ServeClientRequest(request="SET a " + "x" * SIZE)),
            ("/RaftNode/ServeClient", wire.ServeClientRequest(request="GET a")),
        ]:
            channel.unary_unary(path)(request.SerializeToString(), timeout=60)
    wait_until(lambda: values_moved()[0] == (2, 4), "all calls have ended and are counted")
