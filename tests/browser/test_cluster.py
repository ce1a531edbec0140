"""The page of a node in a real cluster shows within a second what happens to the cluster."""

import time

import pytest

from raftkv.testing import RaftCluster
from tests.support.long_tests import long_test

pytestmark = [long_test, pytest.mark.alone]

HEADLINE = "document.getElementById('headline').textContent"
SETTINGS = {"ELECTION_TIMEOUT": 2, "HEARTBEAT_INTERVAL": 0.1, "LEASE_DURATION": 0.4}
"""The leader must stay the leader while the browser's start keeps the machine busy."""


@pytest.fixture(scope="module")
def cluster():
    with RaftCluster(3, SETTINGS) as cluster:
        yield cluster


@pytest.fixture
def page(cluster, new_page):
    """The page of a follower, while the cluster is whole."""
    cluster.restore()
    leader = cluster.leader()
    follower = next(node for node in cluster.nodes if node is not leader)
    page = new_page()
    page.open(f"http://{follower.address}/")
    page.wait_for(f"raft.leader()?.serving && {HEADLINE}.startsWith('Node {leader.id} leads')")
    return page


def delay_of_change(page, cluster, old, fault):
    """How long after the cluster has its new leader the page names it."""
    page.run(
        f"""new MutationObserver(() => {{
            if (/^Node (?!{old.id} )\\d+ leads/.test({HEADLINE})) window.shown ??= Date.now();
        }}).observe(document.getElementById('headline'), {{childList: true, characterData: true, subtree: true}})"""
    )
    fault()
    new = next(node for node in iter(cluster.leader, None) if node is not old)
    elected = time.time()
    page.wait_for("window.shown")
    assert page.run(HEADLINE).startswith(f"Node {new.id} leads")
    return page.run("shown") / 1000 - elected


def test_page_shows_a_new_leader_within_a_second_after_a_kill(page, cluster):
    old = cluster.leader()
    assert delay_of_change(page, cluster, old, old.kill) < 1
    page.wait_for(f"raft.cluster.members.get({old.id}).state === 'unreachable'")


def test_page_shows_a_cut_and_its_healing(page, cluster):
    old = cluster.leader()
    assert delay_of_change(page, cluster, old, lambda: cluster.cut_off(old)) < 1
    page.wait_for(f"document.getElementById('summary').textContent.includes('node {old.id} unreachable')")
    cluster.reconnect()
    page.wait_for("/^3 members · (all up|\\d+ warnings?)$/.test(document.getElementById('summary').textContent)")
    page.wait_for("document.querySelectorAll('.node.leader').length === 1")
