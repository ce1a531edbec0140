"""Authentication is not enabled while a client could get around it by acting as a member."""

import os
import subprocess
import sys
from contextlib import ExitStack, contextmanager
from urllib.error import HTTPError
from urllib.request import urlopen

import grpc
import pytest

from raftkv import Client, NotApplied, RaftNode
from raftkv.tools.shell.main import main
from tests.support.certificates import Authority
from tests.support.etcd_calls import Calls
from tests.support.long_tests import slow_test
from tests.support.processes import free_addresses, wait_until
from tests.support.releases import LAST_RELEASE, program_of


def everywhere(address):
    return ":" + address.rpartition(":")[2]


@contextmanager
def running(tmp_path, addresses, *settings):
    with ExitStack() as stack:
        for id, own in enumerate(settings, start=1):
            stack.enter_context(RaftNode(id, addresses, tmp_path / f"data-{id}", {"BCRYPT_COST": 4, **own}))
        yield


@pytest.mark.parametrize("lists_the_port", [False, True])
def test_open_shared_port_is_refused_unless_the_operator_insists(tmp_path, caplog, lists_the_port):
    [address] = free_addresses(1)
    settings = {"LISTEN": everywhere(address), "CLIENT_LISTEN": everywhere(address) * lists_the_port}
    with running(tmp_path, [address], settings), Client([address], 30) as client:
        client.users.add("root", "secret")
        for _ in range(3):
            with pytest.raises(NotApplied, match=r"can act as a member.*PEER_TLS_CA.*CLIENT_LISTEN.*AUTH ON --force"):
                client.users.enable()
        assert not client.users.is_enabled()
        assert client.users.all() == {"root": []}
        wait_until(lambda: "AUTH ON --force" in caplog.text, "the node logs the refusal")
        assert caplog.text.count("AUTH ON --force") == 1

        client.users.enable(force=True)
        with Client([address], 30, user="root", password="secret") as root:
            root.users.enable()  # a repetition changes nothing, so it is not refused
            assert root.users.is_enabled()


def test_command_insists_with_force(tmp_path, capsys):
    [address] = free_addresses(1)
    with running(tmp_path, [address], {"LISTEN": everywhere(address)}):
        assert main([address, "--timeout", "30", "-c", "USER ADD root:secret", "AUTH ON"]) == 1
        assert "ERROR FAILED_PRECONDITION: users would not protect the data" in capsys.readouterr().out
        assert main([address, "-c", "AUTH ON --force"]) == 0
        assert main([address, "-c", "GET key"]) == 1


def test_etcds_clients_are_refused_too(tmp_path):
    [address] = free_addresses(1)
    with running(tmp_path, [address], {"LISTEN": everywhere(address)}), Client([address], 30) as client:
        client.users.add("root", "secret")
        client.users.grant("root", "root")
        with Calls(address) as calls, pytest.raises(grpc.RpcError, match=r"can act as a member.*AUTH ON --force"):
            calls.Auth.AuthEnable()
        with pytest.raises(HTTPError) as refused:
            urlopen(f"http://{address}/v3/auth/enable", b"{}", 30)
        with refused.value as response:
            assert b"AUTH ON --force" in response.read()
        assert not client.users.is_enabled()


@pytest.mark.builtin_transport
def test_etcds_clients_pass_if_clients_have_a_port_of_their_own(tmp_path):
    address, for_clients = free_addresses(2)
    settings = {"LISTEN": everywhere(address), "CLIENT_LISTEN": everywhere(for_clients)}
    with running(tmp_path, [address], settings), Client([for_clients], 30) as client, Calls(for_clients) as calls:
        client.users.add("root", "secret")
        client.users.grant("root", "root")
        calls.Auth.AuthEnable()
        with pytest.raises(grpc.RpcError, match="user name is empty"):
            calls.KV.Range(key=b"key")


@slow_test
def test_command_of_the_last_release_insists_with_force(tmp_path):
    released = program_of(LAST_RELEASE, tmp_path / "released").parent
    [address] = free_addresses(1)

    def status_of(*commands):
        words = [sys.executable, "-m", "raftkv", address, "--timeout", "30", "-c", *commands]
        return subprocess.run(words, cwd=released, capture_output=True, check=False).returncode

    with running(tmp_path, [address], {"LISTEN": everywhere(address)}):
        assert status_of("USER ADD root:secret", "AUTH ON") == 1
        assert status_of("AUTH ON --force") == 0


@slow_test
@pytest.mark.parametrize("leader", [1, 2])
def test_open_member_of_the_last_release_is_found_and_no_obstacle_to_force(tmp_path, leader):
    addresses = free_addresses(2)
    program = program_of(LAST_RELEASE, tmp_path / "released")
    command = [sys.executable, program, "2", *addresses, "--data-dir", tmp_path / "data-2"]
    environment = {**os.environ, "RAFTKV_LISTEN": everywhere(addresses[1])}
    with ExitStack() as stack:
        old = stack.enter_context(subprocess.Popen(command, cwd=program.parent, env=environment))
        stack.callback(old.kill)
        stack.enter_context(running(tmp_path, addresses, {}))
        client = stack.enter_context(Client(addresses, 60))
        client.users.add("root", "secret")
        client.users.grant("root", "root")
        client.transfer_leadership(leader)
        with Calls(addresses[0]) as calls, pytest.raises(grpc.RpcError, match="AUTH ON --force"):
            calls.Auth.AuthEnable()
        client.users.enable(force=True)
        with Client(addresses, 60, user="root", password="secret") as root:
            assert root.users.is_enabled()


@pytest.mark.parametrize("protection", ["loopback", "port", "tls"])
def test_protected_members_are_not_refused(tmp_path, protection):
    address, for_clients = free_addresses(2)
    settings = {} if protection == "loopback" else {"LISTEN": everywhere(address)}
    access = {}
    if protection == "port":
        settings["CLIENT_LISTEN"] = for_clients
    if protection == "tls":
        authority = Authority(tmp_path)
        node, root = authority.issue("node"), authority.issue("root", names=())
        settings |= {"TLS_CERT": node.cert, "TLS_KEY": node.key, "TLS_CA": authority.ca}
        access = {"ca": authority.ca, "cert": root.cert, "key": root.key}
    addresses = [settings.get("CLIENT_LISTEN", address)]
    with running(tmp_path, [address], settings), Client(addresses, 30, **access) as client:
        client.users.add("root", "secret")
        client.users.enable()
        with Client(addresses, 30, user="root", password="secret", **access) as root:
            assert root.users.is_enabled()


@slow_test
def test_open_follower_is_found_and_a_stopped_member_is_no_obstacle(tmp_path):
    addresses = free_addresses(3)
    with running(tmp_path, addresses, {}, {}), Client(addresses, 30) as client:
        with RaftNode(3, addresses, tmp_path / "data-3", {"LISTEN": everywhere(addresses[2])}):
            client.users.add("root", "secret")
            client.transfer_leadership(1)
            with pytest.raises(NotApplied, match="can act as a member"):
                client.users.enable()
        client.users.enable()
