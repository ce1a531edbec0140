"""`--initial-cluster-token` and `--initial-cluster-state` decide which cluster an empty member may be part of."""

import shutil

import pytest

from raftkv.wire import raft_pb2 as wire
from tests.support.etcd_calls import Calls
from tests.support.etcd_program import Machine
from tests.support.long_tests import long_test
from tests.support.plain_caller import PlainCaller
from tests.support.processes import free_addresses, wait_until

pytestmark = long_test


class Three:
    def __init__(self, machine):
        self._machine = machine
        self._started = []
        self.clients, self.peers = (dict(zip("abc", free_addresses(3), strict=True)) for _ in range(2))

    def start(self, name, *flags):
        listed = ",".join(f"{each}=http://{peer}" for each, peer in self.peers.items())
        peer, client = f"http://{self.peers[name]}", f"http://{self.clients[name]}"
        urls = f"--listen-peer-urls={peer}", f"--listen-client-urls={client}", f"--advertise-client-urls={client}"
        node = self._machine.start("etcd", f"--name={name}", f"--initial-cluster={listed}", *urls, *flags)
        wait_until(lambda: " ready on " in node.output or node.process.poll() is not None, f"{name} listens")
        self._started.append(node)
        return node

    def kill_all(self):
        while self._started:
            self._started.pop().kill()

    def wipe(self, name):
        shutil.rmtree(self._machine.directory / f"{name}.etcd")

    def status(self, name) -> wire.StatusReply:
        caller = PlainCaller(self.clients[name], None)
        with caller.channel:
            return caller.status(60)


@pytest.fixture
def three(tmp_path):
    with Machine(tmp_path) as machine:
        yield Three(machine)


def test_token_keeps_an_empty_member_out_and_a_directory_with_data_opens_with_any(three):
    nodes = {name: three.start(name, "--initial-cluster-token=one") for name in "abc"}
    with Calls(three.clients["a"]) as calls:
        calls.KV.Put(key=b"k", value=b"v", timeout=60)
    wait_until(lambda: all(three.status(name).keys for name in "abc"), "all have the key")
    nodes["b"].stop()
    three.start("b", "--initial-cluster-token=two").ready()
    nodes["c"].stop()
    three.wipe("c")

    apart = three.start("c", "--initial-cluster-token=two")
    wait_until(lambda: "has another --initial-cluster-token" in apart.output, "it is refused")
    assert (three.status("c").cluster_id, three.status("c").last_log_index) == (b"", 0)
    apart.stop()

    three.start("c", "--initial-cluster-token=two", "--initial-cluster-state=existing").ready()
    wait_until(lambda: three.status("c").keys, "it is repaired")
    assert three.status("c").token == three.status("b").token == three.status("a").token


def test_member_with_the_state_existing_founds_no_cluster_in_a_directory_that_was_made_for_a_new_one(three):
    three.start("a").stop()
    waiting = three.start("a", "--initial-cluster-state=existing")
    other = three.start("b")
    wait_until(lambda: "no vote until a leader" in waiting.output, "it says what it waits for")
    wait_until(lambda: "asks for pre-votes" in other.output, "the other member has asked")
    assert [three.status(name).term for name in "ab"] == [0, 0]


def test_members_with_the_state_existing_that_have_never_met_found_their_cluster(three):
    for name in "abc":
        three.start(name).stop()
    for node in [three.start(name, "--initial-cluster-state=existing") for name in "abc"]:
        node.ready()


def test_replaced_member_that_has_lost_its_directory_and_starts_first_is_repaired(three):
    for name in "abc":
        three.start(name, "--strict-reconfig-check=false")
    with Calls(three.clients["a"]) as calls:
        calls.KV.Put(key=b"k", value=b"v", timeout=60)
        wait_until(lambda: all(three.status(name).keys for name in "abc"), "all have the key")
        calls.Cluster.MemberRemove(ID=3, timeout=60)
        id = calls.Cluster.MemberAdd(peerURLs=[f"http://{three.peers['c']}"], timeout=60).member.ID
    three.kill_all()
    three.wipe("c")
    last = three.start("c")
    for name in "ab":
        three.start(name)
    last.ready()
    assert (three.status("c").id, three.status("c").keys) == (id, 1)


def test_force_new_cluster_works_again_only_once_it_is_confirmed(three, tmp_path):
    for node in [three.start(name) for name in "abc"]:
        node.ready()
    three.kill_all()
    three.start("a", "--force-new-cluster").ready()
    three.wipe("b")
    with Calls(three.clients["a"]) as calls:
        calls.Cluster.MemberAdd(peerURLs=[f"http://{three.peers['b']}"], timeout=60)
        three.start("b", "--initial-cluster-state=existing").ready()
        calls.KV.Put(key=b"k", value=b"v", timeout=60)
    three.kill_all()
    three.start("a", "--force-new-cluster")
    assert len(three.status("a").members) == 2
    three.kill_all()
    (tmp_path / "a.etcd/member/forced").unlink()
    three.start("a", "--force-new-cluster").ready()
    assert (len(three.status("a").members), three.status("a").keys) == (1, 1)
