"""Running nodes go through the steps of docs/operating/tls.md, and `raftkv setup` refuses early ones."""

import re
import shutil
import subprocess
import sys
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager

import pytest

from raftkv import Client, Error
from raftkv.tools.deploy.folder import read_description, read_revocation_lists
from raftkv.tools.deploy.setup import main
from tests.support.long_tests import slow_test
from tests.support.platforms import needs_loopback_addresses
from tests.support.processes import wait_until
from tests.support.programs import run_main
from tests.support.secured_cluster import SecuredCluster, free_host, plain_environment
from tests.support.settings import FAIRLY_STEADY
from tests.support.setup_folders import contents, set_up

pytestmark = [slow_test, pytest.mark.builtin_transport]


@pytest.fixture
def cluster(tmp_path):
    with SecuredCluster(tmp_path, settings=FAIRLY_STEADY) as cluster:
        cluster.start()
        cluster.init()
        cluster.wait_settled()
        cluster.add_app("shop")
        yield cluster


def change(cluster, *words):
    return set_up(cluster.folder, *words, "--timeout", 60)


def copy_profile(cluster, name="deployed"):
    return shutil.copytree(cluster.profile("shop"), cluster.directory / name, dirs_exist_ok=True)


def is_served(profile):
    try:
        with Client(profile=profile, timeout=10) as client:
            client.get("shop/count")
    except Error:
        return False
    return True


@contextmanager
def writer(profile):
    """No call may fail, and each must count once."""

    def write():
        calls = 0
        while not done.wait(0.01):
            calls += 1
            assert client.incr("shop/count") == first + calls
        return calls

    done = threading.Event()
    with Client(profile=profile, timeout=60) as client, ThreadPoolExecutor(1) as pool:
        first = client.incr("shop/count")
        writing = pool.submit(write)
        try:
            yield
        finally:
            done.set()
        assert first + writing.result() + 1 == client.incr("shop/count")


def test_cas_are_replaced_under_load_and_no_step_locks_anybody_out(cluster):
    def refusal(step):
        before = contents(cluster.folder)
        done = run_main(main, cluster.folder, "--replace-cas", step, "--timeout", 0.01)
        assert (done.status, done.errors.count(b"\n"), contents(cluster.folder)) == (1, 1, before)
        return done.errors.decode()

    old, last = copy_profile(cluster, "old"), cluster[3]
    with writer(copy_profile(cluster)):
        last.stop()
        assert re.search(r"member 3 \S+ does not respond", refusal("trust"))
        last.start()
        change(cluster, "--replace-cas", "trust")
        cluster[1].install()
        assert re.search(r"member 3 \S+ lacks the latest", refusal("clients"))
        cluster.install()
        change(cluster, "--replace-cas", "clients")
        assert re.search("still uses an old certificate.*'shop' at 127.0.0.1", refusal("servers"))
        cluster.install()
        added = shutil.copytree(cluster.add_app("added"), cluster.directory / "added")
        copy_profile(cluster)
        change(cluster, "--replace-cas", "servers")
        assert "still uses an old certificate" in refusal("drop")
        cluster.install()
        change(cluster, "--replace-cas", "drop")
        shutil.copy(cluster.ca, old)
        cluster.install()
        wait_until(lambda: not is_served(old), "the old CA is dropped")
    assert is_served(last.root / "etc/raftkv/backup")
    with Client(profile=added, timeout=60) as client:
        client.set("added/k", "v")


def test_application_and_removed_machine_are_revoked_without_a_restart(cluster):
    leaked, removed = copy_profile(cluster, "leaked"), cluster[3]
    with writer(copy_profile(cluster)):
        change(cluster, "--revoke", "shop")
        copy_profile(cluster)
        assert "it is still a member" in change(cluster, "--remove", removed.address)
        assert [*map(len, read_revocation_lists(cluster[1].folder / "peer-crl.pem"))] == [0]
        for command in "init", "doctor":
            assert "is still member 3" in cluster.raftkv(command, "--profile", cluster.admin, check=False).stdout
        assert "is member 3 again" in change(cluster, "--add", removed.machine.name)
        assert "the folder" not in cluster.raftkv("doctor", "--profile", cluster.admin, check=False).stdout
        assert is_served(leaked)
        assert is_served(removed.folder / "backup")
        cluster.remove_machine(removed)
        wait_until(lambda: not is_served(leaked) and not is_served(removed.folder / "backup"), "both are refused")
    cluster.raftkv("app", "add", "later", "--quota", "1MiB", "--profile", cluster.admin)
    assert (cluster.profile("later") / "crl.pem").read_bytes() == (cluster.admin / "crl.pem").read_bytes()
    change(cluster, "--replace-cas", "now")
    cluster.install()
    wait_until(lambda: is_served(cluster.profile("shop")), "the cluster serves with the new CAs")
    assert not is_served(cluster.directory / "deployed")


@needs_loopback_addresses
def test_one_machine_moves_under_load_and_then_all_at_once(cluster):
    def move(nodes, host):
        words = [word for node in nodes for word in ("--move", node.address, free_host().replace("127.0.0.1", host))]
        printed = change(cluster, *words)
        for node, machine in zip(cluster.nodes, read_description(cluster.admin).members, strict=True):
            node.machine, node.address, node.folder = machine, machine.client_address, cluster.folder / machine.name
        return words, printed

    with writer(copy_profile(cluster)):
        words, printed = move([node := cluster.leader()], "127.0.0.2")
        cluster.raftkv("--profile", cluster.admin, *re.search(r"MEMBER MOVE \S+", printed)[0].split())
        assert "is not complete" in set_up(cluster.folder, *words, "--timeout", 0.01)
        node.stop()
        node.install()
        node.start()
        assert "The move is complete" in change(cluster, *words)
        cluster.install()
    with cluster.client() as client:
        written = client.get("shop/count")

    words, printed = move(cluster.nodes, "127.0.0.3")
    for node in cluster.nodes:
        node.kill()
        addresses = re.search("set-addresses (.*)", printed)[1].split()
        command = [sys.executable, "-m", "raftkv", "set-addresses", node.data_dir, *addresses]
        subprocess.run(command, env=plain_environment(), check=True, capture_output=True)
    cluster.install()
    cluster.start()
    assert "The move is complete" in change(cluster, *words)
    cluster.install()
    for node in cluster.nodes:
        node.kill()
    cluster.start()
    assert cluster.client(60, "shop").get("shop/count") == written
