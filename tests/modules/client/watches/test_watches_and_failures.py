"""Watches while members fail, are cut off or removed."""

import itertools
import random
import threading

import pytest

from raftkv.client.watches.hub import hub_of
from tests.harness.nemesis.network import CUT, between
from tests.harness.nemesis.proxy import ProxiedNetwork
from tests.support.long_tests import LONG, slow_test
from tests.support.processes import Cluster, wait_until


@pytest.fixture
def nodes(tmp_path):
    with Cluster(tmp_path, 3, is_forked=True) as nodes:
        nodes.start()
        nodes.leader()
        yield nodes


def serving(client, nodes):
    """The member that serves the client's watches."""

    async def find():
        stream = hub_of(client._portal.store)._stream
        return stream and next(node for node in nodes.nodes if node.address == stream.address)

    return wait_until(lambda: client._portal.run(find()), "a member serves the watches")


def assert_is_told(client, watch, value):
    client.set("k", value)
    assert watch.next(30).value == value.encode()


class Writer(threading.Thread):
    """Gives one of ten keys the next number, again and again."""

    def __init__(self, nodes):
        super().__init__()
        self._nodes = nodes
        self._is_over = False
        self.count = 0

    def run(self):
        with self._nodes.client(timeout=30) as client:
            while not self._is_over:
                client.set(f"n/{self.count % 10}", str(self.count))
                self.count += 1

    def finish(self):
        self._is_over = True
        self.join()


@pytest.mark.parametrize("seed", range(20 if LONG else 1))
@slow_test
def test_watch_returns_each_change_once_and_in_order_while_members_are_killed(nodes, seed):
    rng = random.Random(seed)
    with nodes.client() as client, client.watch(prefix="n/") as watch:
        writer = Writer(nodes)
        writer.start()
        events = []
        for _ in range(3):
            victim = rng.choice([serving(client, nodes), nodes.leader(), rng.choice(nodes.nodes)])
            victim.kill()
            events += itertools.islice(watch, rng.randrange(300))
            victim.start()
        writer.finish()
        events += itertools.islice(watch, writer.count - len(events))
        assert [event.value for event in events] == [b"%d" % number for number in range(writer.count)]
        revisions = [event.revision for event in events]
        assert revisions == sorted(set(revisions))
        assert watch.next(0) is None


@slow_test
def test_watch_leaves_a_paused_member(nodes):
    with nodes.client() as client, client.watch("k") as watch:
        assert_is_told(client, watch, "1")
        paused = serving(client, nodes)
        paused.pause()
        assert_is_told(client, watch, "2")
        assert serving(client, nodes) is not paused
        paused.resume()


def test_watch_leaves_a_member_that_is_removed(nodes):
    with nodes.client() as client, client.watch("k") as watch:
        assert_is_told(client, watch, "1")
        removed = serving(client, nodes)
        client.remove_member(removed.id)
        wait_until(lambda: serving(client, nodes) is not removed, "another member serves the watch")
        assert_is_told(client, watch, "2")


@slow_test
def test_watch_leaves_a_member_that_is_cut_off_from_the_others(tmp_path):
    network = ProxiedNetwork(3)
    try:
        with Cluster(tmp_path, addresses=network.addresses, is_forked=True) as nodes:
            network.connect(nodes)
            nodes.start()
            with nodes.client() as client, client.watch("k") as watch:
                assert_is_told(client, watch, "1")
                lonely = serving(client, nodes)
                others = [node.id for node in nodes.nodes if node is not lonely]
                network.change([*between([lonely.id], others), *between(others, [lonely.id])], CUT)
                assert_is_told(client, watch, "2")
                assert serving(client, nodes) is not lonely
    finally:
        network.close()
