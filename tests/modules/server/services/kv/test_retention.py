"""The history lasts for its time, unless a limit cuts it short."""

from dataclasses import replace

import pytest

from raftkv.common.protocol.operations import Code, Operation
from raftkv.common.protocol.requests import RequestKind, put_operation, request_operation
from raftkv.core.state.history_chunks import Chunk
from raftkv.server.config.sources import load_config, parse_config
from raftkv.server.services.kv.retention import Retention
from raftkv.wire.etcd import rpc_pb2 as rpc
from tests.support.nodes import STEADY, Members
from tests.support.processes import wait_until
from tests.support.request_machine import SETTINGS, Machine


class Member:
    """Writes once a second, so revision `n` is that of second `n`."""

    def __init__(self, seconds=100, min_bytes=0, max_changes=10**9, revisions=0, default_limit=0):
        self.machine = Machine(replace(SETTINGS, max_history_changes=max_changes))
        self.retention = Retention(
            self.machine, lambda read: read(self.machine), self.compact, seconds, min_bytes, revisions, default_limit
        )
        self.now = self.compactions = 0

    def compact(self, revision):
        self.compactions += 1
        self.machine.run(request_operation(RequestKind.COMPACT, rpc.CompactionRequest(revision=revision + 1)))

    def run(self, seconds, is_leader=True, writes=True):
        for _ in range(seconds):
            self.now += 1
            if writes:
                self.machine.write(b"k")
            self.retention.tick(self.now, is_leader)
        return self.machine.history.compacted


def test_revision_is_kept_for_its_time_and_little_longer():
    member = Member()
    assert member.run(100) < 0
    for _ in range(200):
        assert 100 <= member.now + 1 - member.run(1) <= 110
    assert member.compactions == 20
    assert member.retention.measure()[1:] == (100, False)


def test_follower_compacts_nothing_but_knows_the_times_once_it_leads():
    member = Member()
    assert member.run(300, is_leader=False) < 0
    assert member.run(1) == 201


@pytest.mark.parametrize("min_bytes", [0, 5000])
def test_idle_cluster_keeps_the_minimum_and_stops_compacting(min_bytes):
    member = Member(min_bytes=min_bytes)
    member.run(90)
    member.run(200, writes=False)
    assert abs(member.machine.history.size - min_bytes) < 200, "as much as fits, to one change"
    member.compactions = 0
    member.run(200, writes=False)
    assert member.compactions == 0


def test_number_of_revisions_is_applied_only_every_five_minutes():
    member = Member(seconds=0, revisions=10)
    assert member.run(300) < 0
    assert member.run(1) == member.machine.revision - 10
    assert (member.run(299), member.run(1)) == (291, 591)
    assert member.run(300, is_leader=False) == 591
    member.run(900, writes=False)
    assert (member.machine.history.compacted, member.compactions) == (891, 3)


def test_without_a_time_only_the_limits_count():
    member = Member(seconds=0, max_changes=400)
    assert member.run(300) < 0
    assert member.run(300) > 0
    assert not member.retention.measure().is_cut_short


def test_limit_that_cuts_the_history_short_is_reported_while_it_matters():
    member = Member(max_changes=16)
    member.run(10)
    assert not member.retention.measure().is_cut_short
    member.run(40)
    _, seconds, is_cut_short = member.retention.measure()
    assert is_cut_short
    assert 15 <= seconds <= 18
    member.run(100, writes=False)
    assert not member.retention.measure().is_cut_short


@pytest.mark.parametrize(
    ("key_bytes", "min_bytes", "is_cut"), [(1000, 0, True), (30, 0, False), (1000, 1 << 40, False)]
)
def test_long_keys_count_towards_the_limit_unless_all_that_fits_is_to_be_kept(key_bytes, min_bytes, is_cut):
    member = Member(min_bytes=min_bytes)
    member.run(1)
    member.machine.run(*[Operation(Code.SET, bytes(key_bytes))] * 5000)
    member.run(2)
    assert (len(member.machine.history) < 1000, member.retention.measure().is_cut_short) == (is_cut, is_cut)


def test_long_keys_count_towards_a_limit_that_was_lowered_below_the_minimum():
    member = Member(min_bytes=32 << 20, default_limit=512 << 20)
    member.run(1)
    member.machine.run(*[Operation(Code.SET, bytes(1000))] * 5000)
    member.run(2)
    assert len(member.machine.history) < 1000


def test_compaction_by_a_client_is_not_reported():
    member = Member()
    member.run(50)
    member.compact(45)
    assert member.retention.measure()[1:] == (5, False)


def test_limit_without_a_time_keeps_all_that_fits(tmp_path):
    path = tmp_path / "config.ini"
    path.write_text("MAX_HISTORY_REVISIONS = 100000\nMAX_HISTORY_BYTES = 33554432\n")
    old = load_config(path)
    assert (old.max_history_revisions, old.max_history_bytes) == (100_000, 32 << 20)
    for config in (old, parse_config({"MAX_HISTORY_BYTES": "4 GiB"}), parse_config({"MAX_HISTORY_REVISIONS": 10**6})):
        assert config.min_history_bytes > 2 * config.max_history_bytes
    assert parse_config({"MAX_HISTORY_BYTES": "4 GiB", "HISTORY_RETENTION": 600}).min_history_bytes == 32 << 20


def test_all_members_drop_what_the_leader_finds_too_old(tmp_path):
    members = Members(tmp_path, 3, replace(STEADY, history_retention=0.2, min_history_bytes=0))
    members.start()
    try:
        leader, outcomes = members.elect(1), []
        wait_until(lambda: leader.host.etcd_api_enabled, "the history has begun")
        for _ in range(3):
            leader.server.proposer.write(put_operation(rpc.PutRequest(key=b"k")), 0, outcomes.append)
        wait_until(lambda: len(outcomes) == 3, "all are applied")
        nodes = members.nodes.values()
        wait_until(
            lambda: all(node.state.history.compacted == leader.host.revision for node in nodes), "all have compacted"
        )
    finally:
        members.close()


def test_history_is_not_indexed_while_one_revision_changes_many_keys(monkeypatch):
    indexed = []
    monkeypatch.setattr(Chunk, "build_index", lambda chunk: indexed.append(chunk))
    member = Member()
    for number in range(5000):
        member.machine.put(b"%d" % number, b"", 0, 1)
    member.run(1, writes=False)
    assert len(indexed) == 0
    member.run(1, writes=False)
    assert len(indexed) == 1
