"""`raftkv-node --check` refuses what a start would, and changes nothing."""

import socket
from contextlib import closing

import pytest

from raftkv.cli.node import main
from raftkv.storage import Storage
from raftkv.storage.data_directory import RECOVERY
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


def test_check_passes_without_a_directory_and_while_directory_and_port_are_in_use(check):
    assert check() == (0, "node 1 can start with these settings\n")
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
