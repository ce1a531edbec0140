"""What a node does with lowered limits. tests/processes/test_small_machines.py fills real machines."""

import math
import re
from contextlib import closing
from dataclasses import replace
from types import SimpleNamespace

import pytest

from raftkv import Client, NotApplied, Put, RaftNode
from raftkv.core.replica.headroom import Headroom
from raftkv.core.state.machine import StateMachine
from raftkv.core.state.term_settings import decode_settings
from raftkv.core.storage import Storage
from raftkv.core.storage.interface import DiskUsage, FileSystem
from raftkv.server.config import NodeConfig
from raftkv.server.config.budget import Budget, Memory, memory_budget
from raftkv.server.config.fields import GIB, MIB
from raftkv.server.config.fitted_limits import FittedLimits
from raftkv.server.node.settings import service_limits
from raftkv.server.node.sizing.budget_monitor import BudgetMonitor
from raftkv.server.node.sizing.limit_fitter import LimitFitter
from raftkv.server.services.admission.lease_limit import LeaseLimit
from raftkv.tools.doctor.diagnosis import diagnose
from tests.support.compiled import plain_only
from tests.support.memory_disk import MemoryDisk
from tests.support.nodes import QUICK, Members, metrics_of
from tests.support.processes import PlainCaller, free_addresses, wait_until


@pytest.fixture
def short_of_disk(tmp_path, monkeypatch):
    """A node with 20 MiB of free disk space, and a client."""
    monkeypatch.setattr(Storage, "space", lambda _: (20 * MIB, GIB))
    members = Members(tmp_path, 1, replace(QUICK, nospace_alarm=True))
    members.start()
    node = members.nodes[1]
    wait_until(lambda: node.host.etcd_api_enabled and node.state.max_state_bytes < 10 * MIB, "the limit is lowered")
    with Client(members.addresses[1], timeout=30) as client:
        yield node, client
    members.close()


def fill(client):
    for size in 1_000_000, 50_000:
        futures = [client.set_async(f"{size}/{n}", bytes(size)) for n in range(25)]
        errors = [future.exception() for future in futures]
    return errors[-1]


def test_every_kind_of_write_names_the_resource_and_raises_no_alarm(short_of_disk):
    node, client = short_of_disk
    reason = r"all that fits the disk space of member 1\): delete some keys, or add disk space"
    with pytest.raises(NotApplied, match=reason) as refusal:
        raise fill(client)
    assert refusal.value.code == "RESOURCE_EXHAUSTED"
    with pytest.raises(NotApplied, match=reason):
        client.transaction([], [Put("more", bytes(100_000))])
    with pytest.raises(NotApplied, match=reason):
        client.queue("jobs").put("x" * 100_000)
    caller = PlainCaller(node.host.membership.address_of(1))
    with caller.channel:
        with pytest.raises(Exception, match=reason):
            caller.ask("SET more " + "x" * 100_000)
        with pytest.raises(Exception, match="etcdserver: mvcc: database space exceeded"):
            caller.channel.unary_unary("/etcdserverpb.KV/Put")(b"\n\x01k\x12\xa0\x8d\x06" + bytes(100_000), timeout=30)
    assert not node.state.alarms
    assert metrics_of(node)['raftkv_state_limited_by{member="1",resource="disk"}'] == 1


def test_a_lack_of_disk_space_does_not_lower_the_limit_of_leases(short_of_disk):
    node, _ = short_of_disk
    assert node.server.leases.limit.max_leases > 10_000


@pytest.mark.parametrize(
    ("memory", "share_of_keys", "least", "most"),
    [(256 * MIB, 0, 30_000, 40_000), (256 * MIB, 1, 4000, 5000), (GIB, 0.4, 131_072, 131_072)],
)
def test_leases_may_use_the_memory_that_the_keys_leave_free(memory, share_of_keys, least, most):
    machine = StateMachine()
    fitter = LimitFitter(NodeConfig(), machine)
    fitter.update({1: Budget(memory_budget(Memory(memory)))}, {1}, is_leader=True)
    machine.max_state_bytes = fitter.fitted.state
    machine.state_bytes = int(share_of_keys * machine.max_state_bytes)
    limit = LeaseLimit(SimpleNamespace(state=machine), lambda: fitter.fitted, NodeConfig().max_state_bytes)
    assert least <= limit.max_leases <= most


def test_the_limit_of_leases_advises_more_memory_if_a_higher_limit_would_not_fit():
    limit = LeaseLimit(None, lambda: FittedLimits(state_shortage={1: "memory"}))
    assert limit.fix.endswith("give the members more memory")
    assert LeaseLimit(None).fix.endswith("raise MAX_STATE_BYTES")


def test_the_first_entry_of_a_term_repeats_the_lowered_limit(short_of_disk):
    node, client = short_of_disk
    client.set("another", "round")
    assert decode_settings(node._replica.raft.config.term_settings).max_state_bytes == node.state.max_state_bytes


def test_a_lowered_limit_is_raised_to_the_writes_that_were_in_the_log_before_it():
    machine, budgets = StateMachine(), {1: Budget(memory_budget(Memory(256 * MIB)))}
    machine.max_state_bytes, machine.state_bytes = 2 * GIB, 100 * MIB
    fitter = LimitFitter(NodeConfig(), machine)
    fitter.update(budgets, {1}, is_leader=True)
    machine.max_state_bytes, machine.state_bytes = fitter.fitted.state, 130 * MIB
    fitter.update(budgets, {1}, is_leader=True)
    assert fitter.fitted.state == 130 * MIB


def test_a_lowered_limit_is_logged_once_unless_it_changes_a_lot(caplog):
    machine = StateMachine()
    fitter = LimitFitter(NodeConfig(), machine)
    with caplog.at_level("INFO", "raftkv"):
        for megabytes in 2048, 80, 80, 70, 20, 2048:
            machine.max_state_bytes = megabytes * MIB
            fitter.update({}, {1}, is_leader=False)
    assert [line.partition(" instead")[0] for line in caplog.messages] == [
        "uses MAX_STATE_BYTES = 80 MiB",
        "uses MAX_STATE_BYTES = 20 MiB",
        "no longer lowers MAX_STATE_BYTES",
    ]


def test_a_node_with_little_memory_returns_many_values_in_several_responses(tmp_path, monkeypatch):
    monkeypatch.setattr("raftkv.server.node.node.memory_limit", lambda: 256 * MIB)
    monkeypatch.setattr(Headroom, "free_memory", 0)
    values = {f"key-{n}": bytes([n]) * 300_000 for n in range(12)}
    with RaftNode(1, free_addresses(1), tmp_path) as node:
        client = node.client(30)
        for key, value in values.items():
            client.set(key, value)
        assert client.get_many(["missing", *values]) == [None, *values.values()]
        futures = [client.get_async(key) for key in values]
        assert [future.result() for future in futures] == [*values.values()]


@plain_only
def test_follower_that_delays_entries_tells_the_leader_that_they_are_not_lost(steady, monkeypatch):
    steady.start()
    steady.elect(1)
    follower = steady.nodes[2]
    replies = []
    deliver = follower._peer_calls.deliver
    monkeypatch.setattr(follower._peer_calls, "deliver", lambda reply: replies.append(reply) or deliver(reply))
    with monkeypatch.context() as short_of_room, Client(steady.addresses[1]) as client:
        short_of_room.setattr(follower._replica.snapshots.headroom, "allowance", lambda: 0)
        short_of_room.setattr(follower._replica.snapshots.headroom, "is_frozen", True)
        short_of_room.setattr(follower._replica.intake, "_overdraft_at", math.inf)
        client.set("key", "value")
        wait_until(lambda: replies and replies[-1].is_busy, "the follower says that it is busy")
    wait_until(lambda: not replies[-1].is_busy, "the entries have passed")


def test_buffers_follow_the_memory_unless_they_are_set():
    limits = service_limits(NodeConfig(max_waiting_bytes=64 * MIB), 512 * MIB)
    assert (limits.max_waiting_bytes, limits.max_unsent_bytes) == (64 * MIB, 32 * MIB)
    assert service_limits(NodeConfig(), 4 * GIB) == service_limits(NodeConfig())


ON_DISK = FileSystem(b"disk")


class Measured:
    def __init__(self, usage, memory=0, file_system=ON_DISK):
        self.usage = usage
        self.machine = machine = StateMachine()
        self.headroom = Headroom(machine)
        self.peers_file_systems = {}
        self.monitor = BudgetMonitor(
            self, machine, self.headroom, file_system, self.peers_file_systems, lambda: Memory(memory)
        )

    def space(self):
        return self.disk_usage().free, 0

    def disk_usage(self):
        if self.usage is None:
            raise OSError("the file system does not say")
        return self.usage

    def budget(self, now=0.0, members=(1, 2, 3), overhead=0):
        self.monitor.measure(now, members, overhead)
        return self.monitor.budget


@pytest.mark.parametrize("usage", [None, DiskUsage(0)])
def test_an_unknown_size_is_no_limit(usage):
    assert Measured(usage).budget().state_limit() > 1024 * GIB


def test_a_disk_that_is_full_or_fails_to_respond_does_not_become_unlimited():
    measured = Measured(DiskUsage(GIB))
    before = measured.budget()
    measured.usage = None
    assert measured.budget(now=10) == before
    measured.usage = DiskUsage(0)
    assert measured.budget(now=20).state_limit() < 10 * MIB


def test_the_nodes_own_files_do_not_lower_its_budget():
    assert Measured(DiskUsage(GIB)).budget().disk == Measured(DiskUsage(GIB // 2, used=GIB // 2)).budget().disk


def test_leases_and_queues_lower_the_budget_by_the_memory_that_no_limit_counts():
    measured = Measured(None, 256 * MIB)
    empty = measured.budget().memory
    for id in range(1, 10_001):
        measured.machine.leases.grant(id, 60, 0, b"")
    with_leases = measured.budget().memory
    for n in range(10_000):
        measured.machine.put(b"queue-%d/.jobs/id" % n, b"", 0, n + 1)
    assert empty - 4 * MIB > with_leases > measured.budget().memory + MIB


def test_a_lack_of_space_counts_as_lasting_after_minutes():
    measured = Measured(DiskUsage(10 * GIB))
    before = measured.budget()
    measured.usage = DiskUsage(GIB)
    assert measured.budget(now=0.5) == before
    assert measured.budget(now=60).disk < measured.budget(now=60).recent_disk == before.disk
    assert measured.budget(now=700).recent_disk < before.disk


def test_the_storage_tells_its_unfinished_files_from_the_others():
    with Storage("/data", member_id=1, members={1: "one:1"}, disk=MemoryDisk()) as storage:
        before = storage.disk_usage()
        writer = storage.begin_snapshot()
        writer.write(bytes(1000))
        assert storage.disk_usage() == replace(before, used=before.used + 1000, unfinished=1000)
        writer.discard()


def test_members_that_share_a_file_system_divide_its_free_space():
    measured = Measured(DiskUsage(3 * GIB, used=100 * MIB))
    alone = measured.budget()
    for peer in 2, 3:
        measured.peers_file_systems[peer] = ON_DISK.id
    assert measured.budget() == Measured(DiskUsage(GIB, used=100 * MIB)).budget()
    assert (measured.headroom.disk_share, measured.headroom.free_disk) == (GIB, 3 * GIB)
    measured.peers_file_systems[2] = b"moved"
    assert measured.budget(members=(1, 2)) == alone


def test_members_with_unknown_file_systems_do_not_divide():
    measured = Measured(DiskUsage(GIB), file_system=FileSystem())
    alone = measured.budget()
    measured.peers_file_systems[2] = b""
    assert measured.budget(now=10) == alone


def test_every_member_of_a_cluster_on_one_disk_learns_its_share(tmp_path, monkeypatch):
    monkeypatch.setattr(Storage, "space", lambda _: (GIB, GIB))
    with closing(Members(tmp_path, 3, QUICK)) as members:
        members.start()
        nodes = members.nodes.values()
        wait_until(lambda: all(60 * MIB < node.state.max_state_bytes < 80 * MIB for node in nodes), "the limit falls")
        wait_until(
            lambda: all(node._replica.snapshots.headroom.disk_share < GIB / 2 for node in nodes),
            "the followers know their shares",
        )


def test_files_on_a_tmpfs_take_the_memory_too():
    measured = Measured(DiskUsage(100 * GIB), GIB, FileSystem(is_in_memory=True))
    budget = measured.budget()
    assert budget.scarcer == "memory"
    assert 0.85 * GIB < 100 * MIB + 1.1 * measured.headroom.peak_budget + measured.headroom.disk_share <= 0.9 * GIB
    assert measured.headroom.disk_share > 3 * budget.memory


def test_overhead_lowers_the_budget_only_to_what_the_member_holds_and_only_while_it_lasts():
    measured = Measured(None, 256 * MIB)
    measured.machine.state_bytes = 30 * MIB
    before = measured.budget()
    assert 30 * MIB < measured.budget(overhead=20 * MIB).memory < before.memory - 20 * MIB
    assert measured.budget(overhead=140 * MIB).memory == 30 * MIB
    measured.machine.state_bytes = 33 * MIB
    assert measured.budget(overhead=140 * MIB).memory == 30 * MIB
    assert measured.budget() == before


@pytest.mark.parametrize("overhead", [13, 20, 40])
def test_a_member_with_overhead_keeps_memory_for_requests_and_for_the_cache_of_entries(overhead):
    measured = Measured(None, 256 * MIB)
    measured.budget(overhead=overhead * MIB)
    idle = measured.monitor.expected_memory + overhead * MIB
    for_load = measured.monitor.usable_memory - idle - 1.1 * measured.headroom.peak_budget
    assert round(for_load / MIB) == 34 + 16


@pytest.fixture
def shrinking(tmp_path, monkeypatch):
    """A client of a node with 20 MB of keys, and a function that replaces the node's budget."""
    with closing(Members(tmp_path, 1, QUICK)) as members:
        members.start()
        node = members.nodes[1]

        def set_budget(budget):
            monkeypatch.setattr(BudgetMonitor, "measure", lambda monitor, *_: setattr(monitor, "budget", budget))
            wait_until(lambda: node.state.max_state_bytes < 21 * MIB, "the limit falls")

        with Client(members.addresses[1], timeout=30) as client:
            for n in range(20):
                client.set(f"pages/{n}", bytes(1_000_000))
            yield node, client, set_budget


def state_full(client):
    [finding] = [each for each in diagnose(client).findings if each.name == "state_full"]
    return finding


def test_a_store_above_its_budget_names_the_size_below_which_writes_resume(shrinking):
    node, client, set_budget = shrinking
    set_budget(Budget(16 * MIB))
    advice = "less than 12 MiB, .*to keep the former limit, set MAX_STATE_BYTES = 2 GiB"
    with pytest.raises(NotApplied, match=advice):
        client.set("more", "1")
    assert re.search(advice, state_full(client).mend)
    for n in range(8):
        client.delete(f"pages/{n}")
    wait_until(lambda: node.state.max_state_bytes < 13 * MIB, "the limit follows the keys")
    client.set("more", "1")


def test_a_store_that_overhead_has_filled_advises_a_rolling_restart(shrinking):
    _, client, set_budget = shrinking
    set_budget(Budget(20 * MIB, overhead=100 * MIB))
    with pytest.raises(NotApplied, match="rolling restart"):
        client.set("more", "1")
    assert "rolling restart" in state_full(client).mend
