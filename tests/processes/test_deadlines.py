"""Times to live in real nodes."""

import time
from urllib.request import urlopen

import grpc
import pytest

from raftkv import Put
from raftkv.testing import RaftCluster
from tests.support.etcd_calls import Calls
from tests.support.long_tests import slow_test
from tests.support.processes import Cluster, wait_until
from tests.support.settings import STEADY

pytestmark = slow_test


@pytest.fixture(scope="module")
def cluster():
    with RaftCluster(3, STEADY) as cluster:
        yield cluster


def wait_for_end(ttl):
    end = time.monotonic() + ttl
    wait_until(lambda: time.monotonic() > end, "the time to live is over")


def test_rate_limit_refuses_no_call_below_it(cluster):
    with cluster.client() as client:
        client.incr("calls", ttl=1)
        wait_for_end(1)
        assert client.incr("calls", ttl=1) == 1


def test_no_read_at_any_member_finds_a_key_after_its_deadline(cluster):
    with cluster.client() as client, Calls(cluster.followers()[0].address) as follower:
        reads = [
            client.get,
            client.entry,
            lambda key: client.ttl(key) is not None,
            lambda key: client.get_many([key])[0],
            lambda key: client.get_many([b"missing"] * 10_000 + [key])[-1],
            lambda key: follower.KV.Range(key=key).count,
            lambda key: follower.KV.Range(key=key, count_only=True).count,
            lambda key: follower.KV.Txn(compare=[{"key": key, "version": 1}]).succeeded,
        ]
        for read in reads:
            client.set("code", "1", ttl=1)
            end = time.monotonic() + 1.002
            while True:
                asked_at = time.monotonic()
                if not read(b"code"):
                    break
                assert asked_at < end


def test_etcd_sees_a_lease_that_it_can_list_renew_and_revoke(cluster):
    with cluster.client() as client, Calls(cluster.followers()[0].address) as calls:
        client.set("session", "", ttl=600)
        id = calls.KV.Range(key=b"session").kvs[0].lease
        for _ in ("as a deadline", "as a lease"):
            found = calls.Lease.LeaseTimeToLive(ID=id, keys=True)
            assert (found.grantedTTL, [*found.keys], 500 < found.TTL < 600) == (600, [b"session"], True)
            assert id in [each.ID for each in calls.Lease.LeaseLeases().leases]
            assert client._portal.run(client._store.keep_alive(id)) == 600
        calls.Lease.LeaseRevoke(ID=id)
        assert client.get("session") is None


def test_lease_of_a_key_needs_the_rights_to_the_key():
    with RaftCluster(1, users={}) as cluster, cluster.client() as root, Calls(cluster.addresses[0]) as anyone:
        root.set("secret", "", ttl=600)
        root.users.add("guest", "password")
        id, token = root.entry("secret").lease, anyone.Auth.Authenticate(name="guest", password="password").token
        with Calls(cluster.addresses[0], ("token", token)) as guest:
            with pytest.raises(grpc.RpcError, match="permission denied"):
                guest.Lease.LeaseRevoke(ID=id)
            with pytest.raises(grpc.RpcError, match="permission denied"):
                guest.Lease.LeaseTimeToLive(ID=id, keys=True)


@pytest.mark.builtin_transport
def test_keys_end_and_jobs_become_due_while_a_cluster_with_tls_and_users_is_down():
    with RaftCluster(tls=True, users={"ann": "secret"}) as cluster, cluster.client(60, "ann") as client:
        client.set("long", "kept", ttl=600)
        client.queue("mails").put("reminder", delay=3)
        client.transaction(then=Put("other", "", ttl=3))
        client.set("code", "1234", ttl=3)
        for node in cluster.nodes:
            node.kill()
        wait_for_end(4)
        for node in cluster.nodes[:2]:
            node.start()
        assert client.get_many(["code", "other", "long"]) == [None, None, b"kept"]
        assert client.queue("mails").take(0).value == "reminder"


DAY = 86400
NODE_WITH_WRONG_CLOCK = """
import sys, time
seconds, nanoseconds, shift = time.time, time.time_ns, %d
time.time, time.time_ns = lambda: seconds() + shift, lambda: nanoseconds() + shift * 10**9
from raftkv.tools.daemon.main import main
sys.exit(main())
"""


@pytest.mark.builtin_transport  # HTTP on the node's port
@pytest.mark.parametrize("size", [1, 3])
def test_corrected_clocks_end_nothing_and_a_later_outage_is_logged_and_counted(size, tmp_path):
    with Cluster(tmp_path, size) as cluster, cluster.client(60) as client:

        def boot(days):
            cluster.kill()
            cluster.program = ["-c", NODE_WITH_WRONG_CLOCK % (days * DAY)]
            cluster.start()
            return [client.exists(key) for key in ("session", "offers/.jobs/a", "closings/.taken/a")]

        cluster.start()
        client.set("session", "", ttl=14 * DAY)
        client.queue("offers").put("", id="a", expires=3 * DAY)
        client.queue("closings").put("", id="a", delay=7 * DAY)
        assert boot(-400) == boot(0) == [True] * 3
        assert boot(15) == [False] * 3
        leader = cluster.leader()
        wait_until(lambda: "the deadlines' clock steps ahead by 15 days" in leader.log, "the step is logged", 60)
        with urlopen(f"http://{leader.address}/metrics", timeout=60) as page:
            metrics = page.read().decode().splitlines()
        assert {"raftkv_expired_keys_total 1", "raftkv_expired_jobs_total 1"} <= {*metrics}
