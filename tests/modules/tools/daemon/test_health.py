"""The health check of a container: `raftkv-node --health` and `--live`."""

import errno
import socket

import pytest

from raftkv.common.rpc.connection import PROBES
from raftkv.server.config import NodeConfig
from raftkv.tools.daemon import arguments
from raftkv.tools.daemon import main as node_program
from raftkv.tools.daemon.health import check_health
from tests.support.certificates import Authority
from tests.support.platforms import needs_loopback_addresses
from tests.support.processes import Cluster, free_port, wait_until


def test_node_is_healthy_as_long_as_it_serves(tmp_path, monkeypatch, capsys):
    """A node without a majority does not."""
    monkeypatch.chdir(tmp_path)
    with Cluster(tmp_path, size=2, is_forked=True) as cluster:
        cluster.start()
        cluster.leader()
        words = ["--health", "1", *cluster.addresses, "--data-dir", str(tmp_path / "none")]
        assert wait_until(lambda: node_program.main(words) == 0, "node 1 is healthy", 60)
        cluster.kill([cluster[2]])
        wait_until(lambda: (status := cluster[1].status()) and not status.leader_id, "node 1 has no leader")
        assert node_program.main(words) == 1
        assert node_program.main(["--live", *words[1:]]) == 0
        assert capsys.readouterr().out.splitlines()[-3:] == [
            "node 1 serves",
            "node 1 does not serve: linearizable_read failed: etcdserver: no leader",
            "node 1 is alive",
        ]


def test_health_of_a_node_that_wants_certificates_is_known_without_one_that_it_accepts(tmp_path):
    ours, clients = Authority(tmp_path), Authority(tmp_path, "clients")
    cert, key = ours.issue("node")
    settings = {"tls_cert": cert, "tls_key": key, "tls_ca": clients.ca, "client_certs": "required"}
    with Cluster(tmp_path, size=1, is_forked=True) as cluster:
        cluster.configure({name.upper(): value for name, value in settings.items()})
        cluster[1].start()
        wait_until(lambda: check_health(cluster.addresses[0], NodeConfig(**settings)) == "", "it is ready", 30)


def test_node_on_all_ipv6_addresses_is_asked_over_ipv4_which_works_even_if_ipv6_is_off(tmp_path):
    with Cluster(tmp_path, size=1, is_forked=True) as cluster:
        cluster[1].start()
        config = NodeConfig(listen=cluster.addresses[0].replace("127.0.0.1", "[::]"))
        wait_until(lambda: check_health("", config) == "", "it is ready", 30)


def test_node_on_all_ipv6_addresses_is_asked_over_ipv6_if_there_is_no_ipv4(monkeypatch):
    asked = []

    def bind(self, address):
        raise OSError(errno.EADDRNOTAVAIL, "Cannot assign requested address")

    def connect(address, *arguments, **options):
        asked.append(address)
        raise ConnectionRefusedError

    monkeypatch.setattr(socket.socket, "bind", bind)
    monkeypatch.setattr(socket, "create_connection", connect)
    check_health("", NodeConfig(listen="[::]:1"))
    assert asked == [("::1", 1)]


@pytest.mark.parametrize("client_certs", ["optional", "required"])
def test_node_that_refuses_its_own_certificate_from_clients_is_asked_without_one(tmp_path, client_certs):
    ours, clients = Authority(tmp_path), Authority(tmp_path, "clients")
    cert, key = ours.issue("node")
    settings = {"tls_cert": cert, "tls_key": key, "tls_ca": clients.ca, "client_certs": client_certs}
    members = {"peer_tls_cert": cert, "peer_tls_key": key, "peer_tls_ca": ours.ca}
    with Cluster(tmp_path, size=2, is_forked=True) as cluster:
        cluster.configure({name.upper(): value for name, value in {**settings, **members}.items()})
        cluster[1].start()
        assert "leader" in check_health(cluster.addresses[0], NodeConfig(**settings)), "it has no majority"
        key.write_text("half replaced")
        assert node_program.main(cluster[1].command("--live")[2:]) == 0


@needs_loopback_addresses
def test_only_the_two_pages_need_no_tls_and_only_from_the_own_address(tmp_path):
    def respond(source, *pieces):
        host, _, port = cluster.addresses[0].rpartition(":")
        with (
            socket.create_connection((host, int(port)), 30, (source, 0)) as connected,
            connected.makefile("rb") as file,
        ):
            connected.sendall(pieces[0])
            status = file.readline()
            connected.sendall(b"".join(pieces[1:]))
            return status + file.read()

    cert, key = Authority(tmp_path).issue("node")
    with Cluster(tmp_path, 1, {"TLS_CERT": cert, "TLS_KEY": key}, is_forked=True) as cluster:
        cluster[1].start()
        assert respond("127.0.0.1", PROBES["/livez"], b"GET /version HTTP/1.0\r\n\r\n").endswith(b"\r\n\r\nok")
        assert respond("127.0.0.2", PROBES["/livez"]) == b""
        assert respond("127.0.0.1", b"RAFTKV PROBE /metrics\n") == b""


def test_node_that_does_not_run_is_not_healthy(tmp_path, monkeypatch, capsys):
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("RAFTKV_LISTEN", f":{free_port()}")
    assert node_program.main(["--health", "1", "h:1"]) == 1
    assert "Connection refused" in capsys.readouterr().out
    assert node_program.main(["--live", "1", "h:1"]) == 1
    assert "node 1 is not alive" in capsys.readouterr().out


def test_node_that_has_not_joined_is_not_healthy():
    assert check_health("", NodeConfig()) == "it has not joined yet"


@pytest.mark.parametrize(
    ("first_process", "probe", "member"),
    [
        ("/opt/bin/python3 /opt/bin/raftkv-node 2 2=h:1", "--health", 2),
        ("/sbin/docker-init -- raftkv-node 2 --join h:1", "--live", 2),
        ("raftkv-node 2 2=h:1", "--health 3 3=h:1", 3),
        ("raftkv-node --log-level debug", "--health", 1),
        ("/sbin/init 2 2=h:1", "--health", 1),
        ("su raftkv-node -c start.sh", "--health", 1),
    ],
)
def test_check_without_arguments_takes_those_of_the_containers_node(
    first_process, probe, member, tmp_path, monkeypatch, capsys
):
    monkeypatch.chdir(tmp_path)
    monkeypatch.setattr(arguments, "FIRST_PROCESS", tmp_path)
    (tmp_path / "cmdline").write_text(first_process.replace(" ", "\0") + "\0")
    for name, value in {"ID": "1", "MEMBERS": "h:1", "LISTEN": f":{free_port()}"}.items():
        monkeypatch.setenv(f"RAFTKV_{name}", value)
    assert node_program.main(probe.split()) == 1
    assert capsys.readouterr().out.startswith(f"node {member} ")
