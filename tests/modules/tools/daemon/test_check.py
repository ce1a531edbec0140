"""`raftkv-node --check` refuses what a start would, and changes nothing."""

import re
import socket
from contextlib import closing
from dataclasses import replace

import pytest

from raftkv import Client, Put
from raftkv.core.storage import Storage
from raftkv.core.storage.data_directory import IDENTITY, RECOVERY
from raftkv.server.config.budget import Memory
from raftkv.tools.daemon.main import main
from tests.support.long_tests import slow_variants
from tests.support.nodes import QUICK, Members
from tests.support.programs import run_main
from tests.support.secured_cluster import variables_in
from tests.support.setup_folders import HOSTS, contents, set_up

MEMBERS = {id: f"{host}:2380" for id, host in enumerate(HOSTS, 1)}


def with_one_ca(machine):
    """If clients have the same CA, members are recognized by their hosts."""
    files = {"CERT": "server.pem", "KEY": "server.key", "CA": "ca.pem", "CRL": "crl.pem"}
    return {f"PEER_TLS_{key}": f"c/{machine}/{name}" for key, name in files.items()}


@pytest.fixture
def check(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    set_up("c", *HOSTS)

    def run(**changes):
        settings = {f"RAFTKV_{key}": value for key, value in ({"DATA_DIR": "data"} | changes).items()}
        for name, value in (variables_in(tmp_path / "c/kv-0/node.env") | settings).items():
            monkeypatch.setenv(name, value.replace("/etc/raftkv", "c/kv-0"))
        before = {*tmp_path.rglob("*")}, contents(tmp_path)
        done = run_main(main, "--check")
        assert ({*tmp_path.rglob("*")}, contents(tmp_path)) == before
        return done.status, (done.out + done.errors).decode()

    return run


def test_check_passes_without_a_directory_and_says_that_it_finds_no_data(check, tmp_path):
    Storage("data", member_id=1, members=MEMBERS).close()
    said = f"node 1 can start with these settings, but finds no member's data in {tmp_path / 'dta'}\n"
    assert check(DATA_DIR="dta") == (0, said)
    assert check() == (0, "node 1 can start with these settings\n")


def test_check_passes_while_directory_and_port_are_in_use(check):
    with closing(Storage("data", member_id=1, members=MEMBERS)), socket.create_server(("127.0.0.1", 0)) as taken:
        assert check(LISTEN=f"127.0.0.1:{taken.getsockname()[1]}")[0] == 0


@pytest.mark.parametrize(
    ("changes", "status", "problem"),
    [
        ({"LEASE_S": "off"}, 2, "do you mean RAFTKV_LEASES"),
        ({"TLS_KEY": "c/kv-1/server.key"}, 2, "TLS_KEY"),
        ({"TLS_CRL": "missing.pem"}, 2, "missing.pem"),
        (with_one_ca("kv-1"), 2, "not for this member's host"),
        ({"MONITORING_LISTEN": ":2379"}, 2, "the same port"),
        ({"ID": "2"}, 1, "belongs to node 1"),
        ({"MEMBERS": "kv-0:2380 kv-1:2380"}, 1, "other addresses"),
        ({"DATA_DIR": "c/kv-0/node.env/data"}, 1, "no directory"),
        ({"DATA_DIR": "c/kv-0"}, 1, "c/kv-0"),
    ],
)
def test_mistake_is_named_in_one_line(changes, status, problem, check):
    Storage("data", member_id=1, members=MEMBERS).close()
    found, said = check(**changes)
    assert (found, said.count("\n"), problem in said) == (status, 1, True), said


def test_blocked_directory_fails_unless_a_start_would_complete_its_recovery(check, tmp_path):
    Storage("data", member_id=1, members=MEMBERS).close()
    (tmp_path / "data/superseded").write_text("it gives way")
    assert check()[0] == 1
    Storage(f"data/{RECOVERY}", member_id=1, members=MEMBERS).close()
    assert check()[0] == 0


def test_moved_node_passes_with_a_certificate_for_its_new_address(check):
    Storage("data", member_id=1, members=MEMBERS | {1: "former:2380"}).close()
    joins = with_one_ca("kv-0") | {"MEMBERS": "", "JOIN": "kv-1:2380"}
    assert check(**joins)[0] == 0
    assert check(**joins, CLIENT_ADVERTISE="former:2379")[0] == 2


def pages(client):
    for n in range(8):
        client.set(f"pages/{n}", bytes(1_000_000))


def small_keys(client):
    for future in [client.set_async(f"keys/{n}", "") for n in range(40_000)]:
        future.result()


def jobs(client):
    for _ in range(8):
        client.queue("jobs").put("x" * 1_000_000)


def transactions(client):
    for n in range(8):
        client.transaction([], [Put(f"pages/{n}", bytes(1_000_000))])


def overwritten_pages(client):
    for _ in range(8):
        client.set("page", bytes(1_000_000))


def deleted_pages(client):
    pages(client)
    client.delete_prefix("pages/")


def finished_jobs(client):
    jobs(client)
    for _ in range(8):
        client.queue("jobs").take(timeout=30).ack()


@slow_variants
@pytest.mark.parametrize(
    ("load", "is_full"),
    [
        *((load, True) for load in (pages, small_keys, jobs, transactions)),
        *((load, False) for load in (overwritten_pages, deleted_pages, finished_jobs)),
    ],
)
def test_check_warns_if_the_keys_would_fill_the_limit_of_this_machine(tmp_path, monkeypatch, load, is_full):
    def warning():
        done = run_main(main, "1", members.addresses[1], "--data-dir", str(directory), "--check")
        assert done.status == 0
        return done.errors.decode()

    with closing(Members(tmp_path, 1, replace(QUICK, snapshot_log_bytes=3 << 20))) as members:
        members.start()
        [directory] = [path.parent for path in tmp_path.rglob(IDENTITY)]
        with Client(members.addresses[1], timeout=60) as client:
            load(client)
        size = members.nodes[1].state.state_bytes
    assert warning() == ""
    monkeypatch.setattr("raftkv.tools.daemon.check.measure_memory", lambda: Memory(64 << 20))
    found = re.search(r"has about (\S+) MiB .* holds only 6 MiB.* set MAX_STATE_BYTES = 2 GiB", warning())
    assert (float(found[1]) if found else 0) == pytest.approx(size / 2**20 if is_full else 0, rel=0.05)
    monkeypatch.setenv("RAFTKV_MAX_STATE_BYTES", "2GiB")
    assert warning() == ""
