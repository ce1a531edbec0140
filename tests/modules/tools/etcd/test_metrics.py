"""The metrics of two members count what etcd 3.5's count, and the manual lists those that are absent."""

import json
import re
import urllib.request
from fnmatch import fnmatchcase

import pytest

from raftkv.wire.etcd import rpc_pb2 as rpc
from tests.support.etcd_calls import Calls, Watching
from tests.support.etcd_program import ETCD_35, Machine, needs_etcd_35
from tests.support.long_tests import long_test
from tests.support.processes import ROOT, free_addresses, wait_until
from tests.support.promtool import needs_promtool, promtool

pytestmark = [long_test, needs_etcd_35]


class Member:
    def __init__(self, machine, etcd, name, peers):
        [self.address] = free_addresses(1)
        listed = ",".join(f"{each}=http://{peer}" for each, peer in peers.items())
        flags = [f"--{kind}-client-urls=http://{self.address}" for kind in ("listen", "advertise")]
        flags += [f"--{kind}-peer-urls=http://{peers[name]}" for kind in ("listen", "initial-advertise")]
        self.program = machine.start(etcd, f"--name={name}", f"--initial-cluster={listed}", *flags)
        self.calls = machine.enter_context(Calls(self.address))

    def page(self, path="/metrics"):
        with urllib.request.urlopen(f"http://{self.address}{path}", timeout=60) as response:
            return response.read().decode()

    def values(self):
        return {name: float(value) for name, value in re.findall(r"(?m)^([^#].*) (\S+)$", self.page())}

    def expect(self, **expected):
        def differing():
            values = self.values()
            return {name: found for name, value in expected.items() if (found := values.get(f"etcd_{name}")) != value}

        try:
            wait_until(lambda: not differing(), "the metrics have their values")
        except AssertionError:
            assert differing() == {}


@pytest.fixture(scope="module")
def clusters(tmp_path_factory):
    """Program -> its leader and its follower, after the same requests."""
    with Machine(tmp_path_factory.mktemp("raftkv")) as ours, Machine(tmp_path_factory.mktemp("etcd")) as theirs:
        found = {}
        for program, machine, etcd in ("raftkv", ours, ours.etcd), ("etcd", theirs, ETCD_35 / "etcd"):
            peers = dict(zip("ab", free_addresses(2), strict=True))
            found[program] = [Member(machine, etcd, name, peers) for name in peers]
        for members in found.values():
            for member in members:
                member.program.ready()
            members.sort(key=lambda member: -member.values()["etcd_server_is_leader"])
            work(members[1], ours)
        yield found


def work(member, stack):
    calls = member.calls
    watching = stack.enter_context(Watching(calls))
    watching.create(key=b"a", range_end=b"z")
    for key in b"a", b"b", b"c":
        calls.KV.Put(key=key, value=b"v" * 10_000)
    calls.KV.Txn(success=[rpc.RequestOp(request_put=rpc.PutRequest(key=key)) for key in (b"d", b"e")])
    calls.KV.DeleteRange(key=b"a", range_end=b"c")
    calls.KV.Range(key=b"c")
    watching.events(7)
    lease = calls.Lease.LeaseGrant(TTL=1000).ID
    assert next(calls.Lease.LeaseKeepAlive(iter([rpc.LeaseKeepAliveRequest(ID=lease)]))).TTL == 1000
    calls.Lease.LeaseRevoke(ID=lease)
    calls.Lease.LeaseGrant(TTL=2)


@pytest.mark.parametrize("program", ["raftkv", "etcd"])
def test_requests_watches_and_leases_are_counted(clusters, program):
    leader, follower = clusters[program]
    for member in leader, follower:
        member.expect(mvcc_put_total=5, mvcc_delete_total=1, mvcc_txn_total=1)
        member.expect(debugging_lease_granted_total=2, debugging_lease_revoked_total=2)
        member.expect(debugging_lease_ttl_total_count=2, debugging_lease_ttl_total_sum=1002)
    leader.expect(debugging_lease_renewed_total=1, debugging_server_lease_expired_total=1)
    leader.expect(debugging_mvcc_watch_stream_total=0, debugging_mvcc_events_total=0, mvcc_range_total=0)
    follower.expect(debugging_mvcc_watch_stream_total=1, debugging_mvcc_watcher_total=1, debugging_mvcc_events_total=7)
    follower.expect(debugging_mvcc_slow_watcher_total=0, debugging_mvcc_pending_events_total=0, mvcc_range_total=1)


@pytest.mark.parametrize("program", ["raftkv", "etcd"])
def test_health_checks_are_counted(clusters, program):
    member = clusters[program][0]
    assert (json.loads(member.page("/health"))["health"], member.page("/livez").strip()) == ("true", "ok")
    member.expect(server_health_success=1, server_health_failures=0)
    values = member.values()
    assert values['etcd_server_healthcheck{name="serializable_read",type="livez"}'] == 1
    assert values['etcd_server_healthchecks_total{name="serializable_read",status="success",type="livez"}'] == 1


@pytest.mark.parametrize("program", ["raftkv", "etcd"])
def test_links_are_labelled_with_the_members_ids(clusters, program):
    leader, follower = clusters[program]
    leader_id, follower_id = (f"{each.calls.Maintenance.Status().header.member_id:x}" for each in (leader, follower))
    leader.expect(**{f'network_active_peers{{Local="{leader_id}",Remote="{follower_id}"}}': 1})
    follower.expect(**{f'network_active_peers{{Local="{follower_id}",Remote="{leader_id}"}}': 1})
    sent, received = "etcd_network_peer_sent_bytes_total", "etcd_network_peer_received_bytes_total"
    at_leader, at_follower = leader.values(), follower.values()
    assert min(at_leader[f'{sent}{{To="{follower_id}"}}'], at_follower[f'{received}{{From="{leader_id}"}}']) > 30_000
    assert min(at_follower[f'{sent}{{To="{leader_id}"}}'], at_leader[f'{received}{{From="{follower_id}"}}']) > 0


def test_size_of_the_database_includes_the_history(clusters):
    member = clusters["raftkv"][0]
    values, status = member.values(), member.calls.Maintenance.Status()
    assert values["raftkv_state_bytes"] < 11_000
    assert values["etcd_mvcc_db_total_size_in_bytes"] == status.dbSize == status.dbSizeInUse > 30_000


@needs_promtool
def test_page_follows_the_conventions_of_prometheus(clusters):
    assert promtool("check", "metrics", text=clusters["raftkv"][0].page()) == (0, "")


def test_manual_lists_exactly_the_absent_metrics(clusters):
    def names(program):
        pages = "".join(member.page() for member in clusters[program])
        return {re.sub("_(bucket|sum|count)$", "", name) for name in re.findall(r"(?m)^# TYPE (\S+)", pages)}

    section = (ROOT / "docs/programming/etcd.md").read_text().partition("## Metrics\n")[2].partition("\n## ")[0]
    listed = re.findall(r"`([\w*]+)`", " ".join(re.findall(r"(?m)^\|([^|]*)", section)))
    ours, theirs = names("raftkv"), names("etcd")
    assert {name for name in theirs | ours if any(fnmatchcase(name, each) for each in listed)} == theirs - ours
