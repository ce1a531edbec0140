"""A node that is given a password, which only clients read, founds no cluster that other machines can reach."""

import shutil
from types import SimpleNamespace

import pytest

from raftkv.server.config import NodeConfig
from raftkv.server.node.startup import Start
from raftkv.server.peers.bootstrap.types import Action, Place, State
from raftkv.tools.daemon.unused_password import forbid_founding, founding_refusal
from tests.support.long_tests import slow_test
from tests.support.processes import Cluster, run, wait_until

LOCAL = {1: "localhost:1", 2: "[::1]:2"}
REMOTE = {1: "localhost:1", 2: "kv2:2"}


@pytest.fixture
def start(tmp_path, monkeypatch):
    monkeypatch.setenv("RAFTKV_PASSWORD", "s3cret")
    return lambda founders, config=None: Start(1, tmp_path, None, founders, (), config or NodeConfig(), None)


@pytest.mark.parametrize(
    ("founders", "settings", "is_refused"),
    [
        (LOCAL, {}, False),
        (LOCAL, {"monitoring_listen": ":3", "client_listen": "127.0.0.1:4"}, False),
        (None, {"listen": ":1"}, False),
        (REMOTE, {}, True),
        (REMOTE, {"founding": "majority"}, True),
        (LOCAL, {"listen": ":1"}, True),
        (LOCAL, {"client_listen": "0.0.0.0:4"}, True),
        (LOCAL, {"transport": "grpcio", "http_listen": ":4"}, True),
    ],
)
def test_founder_is_refused_unless_it_is_on_loopback(start, founders, settings, is_refused):
    assert bool(founding_refusal(start(founders, NodeConfig(**settings)))) is is_refused


def test_founder_that_waits_for_init_is_accepted(start):
    assert not founding_refusal(start(REMOTE, SimpleNamespace(founding="init")))


def test_empty_variable_is_no_password(start, monkeypatch):
    monkeypatch.setenv("RAFTKV_PASSWORD", "")
    assert not founding_refusal(start(REMOTE))


def test_empty_founder_that_knows_its_cluster_starts_but_founds_no_other(start):
    assert forbid_founding(start(REMOTE), Place(REMOTE[1], action=Action.JOIN)).state is State.JOIN


def exposed(node):
    return "--listen", f":{node.address.rpartition(':')[2]}"


@slow_test
@pytest.mark.parametrize("variable", ["RAFTKV_PASSWORD", "RAFTKV_PASSWORD_FILE"])
def test_first_start_and_its_check_are_refused_in_one_line_and_leave_no_directory(tmp_path, variable):
    with Cluster(tmp_path, 1) as cluster:
        cluster.environment[variable] = "s3cret"
        node = cluster[1]
        for options in (), ("--check",):
            refused = run(node.command(*exposed(node), *options), tmp_path, env=cluster.environment)
            assert refused.status == 2
            [line] = refused.stderr.splitlines()
            assert f"{variable} sets no password" in line
            assert "s3cret" not in line
        assert not node.data_dir.exists()


@slow_test
def test_empty_member_whose_peers_are_down_ends_with_the_status_after_which_systemd_restarts_it(tmp_path):
    with Cluster(tmp_path, 3) as cluster:
        cluster.environment["RAFTKV_PASSWORD"] = "s3cret"
        refused = run(cluster[1].command(*exposed(cluster[1])), tmp_path, env=cluster.environment)
        assert refused.status == 1
        assert "no other founder reports a cluster, and RAFTKV_PASSWORD sets no password" in refused.stderr


@slow_test
def test_members_of_a_cluster_that_exists_start_with_their_data_or_without(tmp_path):
    with Cluster(tmp_path, 3, is_forked=True) as cluster:
        cluster.start()
        with cluster.client(60) as client:
            client.set("k", "v")
        cluster.wait_caught_up(60)
        cluster.kill()
        shutil.rmtree(cluster[3].data_dir)
        cluster.environment["RAFTKV_PASSWORD"] = "s3cret"
        for node in cluster.nodes:
            node.start(*exposed(node))
        wait_until(lambda: cluster[3].status(60).keys == 1, "the leader has repaired node 3")
