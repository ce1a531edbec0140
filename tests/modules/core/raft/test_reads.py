"""Reads on the leader, with and without the replica's lock. test_dissertation_6_4.py has the dissertation's rules."""

from threading import Event, Thread
from typing import Any

import pytest

from raftkv.common.protocol.operations import Code, Operation
from raftkv.common.protocol.requests import RequestKind, request_operation
from raftkv.core.raft.messages import AppendEntries
from raftkv.core.raft.types import Config
from raftkv.core.replica.inputs import NotLeader, Served
from raftkv.core.state.etcd import transactions
from raftkv.core.state.etcd.writes import put_key
from raftkv.core.state.machine import StateMachine
from raftkv.wire.etcd import rpc_pb2 as rpc
from tests.support.lone_member import DEFAULTS, NO_LEASES, LoneMember, only
from tests.support.raft_cluster import Cluster
from tests.support.raft_member import Member
from tests.support.request_machine import SETTINGS

HEARTBEAT = DEFAULTS.heartbeat_interval


def without_lease() -> LoneMember:
    """A leader that serves, whose last round has been acknowledged, and that has no lease."""
    lone = LoneMember(config=NO_LEASES)
    lone.serve(by=[2, 3])
    lone.step(lone.ack(2), lone.ack(3))
    return lone


def test_lease_serves_reads_until_its_end() -> None:
    lone = LoneMember()
    lone.serve()
    assert lone.raft.lease is not None

    lone.now = lone.raft.lease.until - 0.0001
    lone.read(7)
    lone.now = lone.raft.lease.until
    lone.read(8)

    assert lone.served == [7]


def test_clock_that_goes_backwards_does_not_restore_a_lease() -> None:
    """The member uses the latest time that it has seen."""
    lone = LoneMember()
    lone.serve()
    lone.oversleep(DEFAULTS.lease_duration)
    lone.tick()

    lone.now -= DEFAULTS.lease_duration
    lone.read(7)

    assert lone.served == []


def test_rejection_confirms_a_read() -> None:
    """A follower that rejects entries has still recognized the leader of the term."""
    lone = without_lease()
    lone.propose("SET k v")
    lone.propose("SET k w")
    lone.read(7)

    lone.step(lone.rejection(2, 2, 0, 2, round=lone.leader.rounds.current))

    assert lone.served == [7]


def test_replies_to_earlier_requests_do_not_confirm_a_read() -> None:
    lone = without_lease()
    lone.wait(HEARTBEAT)
    before_the_read = [lone.ack(2), lone.ack(3)]

    lone.read(7)
    lone.step(*before_the_read)  # starts the round that the read needs
    lone.step(*before_the_read, *before_the_read)
    replayed = list(lone.served)
    lone.step(lone.ack(2))

    assert (replayed, lone.served) == ([], [7])


def test_replies_to_earlier_entries_do_not_confirm_a_read() -> None:
    lone = without_lease()
    round_of_the_write = lone.leader.rounds.current
    lone.propose("SET k v")

    lone.read(7)
    lone.step(lone.ack(2, round=round_of_the_write), lone.ack(3, round=round_of_the_write))
    before = list(lone.served)
    lone.step(lone.ack(3))

    assert (before, lone.served) == ([], [7])


def test_replies_of_an_earlier_term_do_not_confirm_a_read() -> None:
    lone = without_lease()
    of_the_first_term = [lone.ack(2, match=1, round=round) for round in range(10)]
    lone.step(lone.append(3, term=2))
    lone.serve()
    lone.step(lone.ack(2))
    assert lone.term == 3

    lone.read(7)
    lone.step(*of_the_first_term)

    assert lone.served == []


def test_heartbeat_sent_after_the_read_confirms_it() -> None:
    lone = without_lease()
    lone.now = lone.leader.heartbeat_due
    lone.raft.read(7, lone.now)

    sent = lone.tick()
    lone.step(lone.ack(2))

    assert len(only(AppendEntries, sent)) == 2
    assert lone.served == [7]


def test_reads_that_arrive_during_a_round_wait_for_the_next() -> None:
    lone = without_lease()

    first = lone.read(1)
    during = lone.read(2) + lone.read(3)
    first_round = [lone.ack(2), lone.ack(3)]
    second = lone.step(first_round[0])
    after_first = list(lone.served)
    lone.step(first_round[1])
    lone.step(lone.ack(3))

    assert (len(first), during, len(only(AppendEntries, second))) == (2, [], 2)
    assert after_first == [1]
    assert lone.served == [1, 2, 3]


def test_heartbeat_replaces_a_lost_round() -> None:
    lone = without_lease()
    lone.read(1)
    lone.read(2)

    lone.wait(HEARTBEAT)
    lone.step(lone.ack(3))

    assert lone.served == [1, 2]


def test_reads_are_served_in_the_order_of_their_arrival() -> None:
    lone = LoneMember()
    lone.serve()
    lone.oversleep(DEFAULTS.lease_duration)
    lone.read(1)
    lone.raft.step(lone.ack(3), lone.now)
    assert lone.has_lease()

    lone.read(2)

    assert lone.served == [1, 2]


@pytest.mark.parametrize("config", [DEFAULTS, NO_LEASES], ids=["leases", "no leases"])
def test_leader_serves_no_read_before_it_has_committed_in_its_term(config: Config) -> None:
    lone = LoneMember([1, 1, 1], committed=1, config=config)
    lone.lead()
    lone.read(7)

    for _ in range(3):  # the rounds are acknowledged, but not the NO-OP
        lone.wait(HEARTBEAT)
        lone.step(lone.ack(2, match=3), lone.ack(3, match=3))
    before = list(lone.served)
    lone.step(lone.ack(2, match=4))

    assert (before, lone.served) == ([], [7])
    assert lone.applied[-1].index == 4


def test_read_does_not_wait_for_uncommitted_writes() -> None:
    lone = LoneMember()
    lone.serve()
    lone.propose("SET k v")

    lone.read(7)

    assert lone.served == [7]
    assert lone.applied[-1].index == 1


def test_lost_leadership_returns_the_waiting_reads() -> None:
    """The caller can ask another member."""
    lone = without_lease()
    lone.read(7)
    lone.read(8)

    lone.step(lone.append(3, term=2))
    lone.step(lone.ack(2, match=1, round=5, term=1))

    assert (lone.served, lone.lost_reads) == ([], [7, 8])


def leader_with_lease(config: Config = DEFAULTS) -> tuple[Cluster, Member]:
    """A cluster whose S1 leads, holds a lease, and has applied SET k old."""
    cluster = Cluster(3, config=config, election_delay={1: 0.0, 2: 0.5, 3: 1.0})
    leader = cluster.run_until_serving()
    cluster.write(leader.id, "SET k old")
    cluster.run(0.2)
    return cluster, leader


def read(cluster: Cluster, member: Member, *keys: bytes) -> list[bytes | None] | None:
    found = member.replica.read_without_lock(keys or [b"k"], lambda: cluster.now)
    return None if found is None else found.values()


def test_key_is_read_under_a_lease_without_the_lock() -> None:
    cluster, leader = leader_with_lease()

    assert read(cluster, leader) == [b"old"]
    assert read(cluster, leader, b"missing") == [None], "a missing key is a result, too"


def test_keys_read_without_the_lock_are_not_read_atomically() -> None:
    """Other threads may apply an entry between two of the keys (docs/maintaining/divergences.md)."""
    cluster, leader = leader_with_lease()
    cluster.batch(leader.id, *(Operation(Code.SET, key, b"old") for key in (b"a", b"b")))
    cluster.run(0.2)

    def write_both() -> None:
        leader.machine.meanwhile = lambda: None
        cluster.batch(leader.id, *(Operation(Code.SET, key, b"new") for key in (b"a", b"b")))
        cluster.run(0.2)

    leader.machine.meanwhile = write_both

    assert read(cluster, leader, b"a", b"b", b"c") == [b"old", b"new", None]


def test_read_without_the_lock_does_not_see_half_a_transaction(monkeypatch: pytest.MonkeyPatch) -> None:
    cluster, leader = leader_with_lease()
    for member in cluster.members.values():
        member.machine._use_settings(SETTINGS)
    is_half_done, has_read = Event(), Event()
    delete_all = rpc.RequestOp(request_delete_range=rpc.DeleteRangeRequest(key=b"\0", range_end=b"\0"))
    put = rpc.RequestOp(request_put=rpc.PutRequest(key=b"k", value=b"new"))
    transaction = request_operation(RequestKind.TXN, rpc.TxnRequest(success=[delete_all, put]))

    def put_later(*arguments: Any) -> rpc.PutResponse:
        is_half_done.set()
        assert has_read.wait(10)
        return put_key(*arguments)

    def transact() -> None:
        cluster.batch(leader.id, transaction)
        cluster.run(0.2)

    def transact_by_half() -> None:
        leader.machine.meanwhile = lambda: None
        thread.start()
        assert is_half_done.wait(10)

    monkeypatch.setattr(transactions, "put_key", put_later)
    thread = Thread(target=transact)
    leader.machine.meanwhile = transact_by_half
    found = read(cluster, leader, b"other", b"k")
    has_read.set()
    thread.join()
    assert found is None, "so the read is repeated with the lock"
    assert read(cluster, leader) == [b"new"]


def test_leader_that_steps_down_between_two_keys_returns_none_of_them() -> None:
    cluster, leader = leader_with_lease()

    def sleep() -> None:
        cluster.now += DEFAULTS.lease_duration

    leader.machine.meanwhile = sleep

    assert read(cluster, leader, b"k", b"missing") is None


def test_follower_reads_nothing_without_the_lock() -> None:
    cluster, leader = leader_with_lease()

    assert [read(cluster, m) for m in cluster.members.values() if m is not leader] == [None, None]


def test_nothing_is_read_after_the_lease_has_expired() -> None:
    """The present time counts, not that of the member's last round."""
    cluster, leader = leader_with_lease()

    cluster.now += DEFAULTS.lease_duration

    looked_up = []
    leader.machine.meanwhile = lambda: looked_up.append(True)
    assert read(cluster, leader) is None
    assert not looked_up


def test_nothing_is_read_without_the_lock_if_leases_are_off() -> None:
    cluster, leader = leader_with_lease(NO_LEASES)

    assert read(cluster, leader) is None


def test_nothing_is_read_before_all_committed_entries_are_applied() -> None:
    cluster, leader = leader_with_lease()
    leader.machine.applied_index -= 1

    assert read(cluster, leader) is None


def test_entries_applied_during_the_read_are_too_late() -> None:
    """Whether all committed entries are applied must be known before the key is looked up."""
    cluster, leader = leader_with_lease()
    leader.machine.applied_index -= 1

    def catch_up() -> None:
        leader.machine.applied_index += 1

    leader.machine.meanwhile = catch_up

    assert read(cluster, leader) is None


def test_leader_that_steps_down_during_the_read_returns_nothing() -> None:
    """The reading thread may be stopped for any time between its checks of the lease."""
    cluster, leader = leader_with_lease(Config(lease_duration=60.0))
    follower = next(m for m in cluster.members.values() if m is not leader)

    def step_down() -> None:
        request = AppendEntries(follower.id, leader.id, 99, leader.raft.log.last, (), 0, 0, 1)
        leader.raft.step(request, cluster.now)  # another thread is in the middle of a round

    leader.machine.meanwhile = step_down

    assert read(cluster, leader) is None


def test_lease_that_expires_during_the_read_returns_nothing() -> None:
    cluster, leader = leader_with_lease()

    def sleep() -> None:
        cluster.now += DEFAULTS.lease_duration

    leader.machine.meanwhile = sleep

    assert read(cluster, leader) is None


def test_lease_of_a_later_term_does_not_count() -> None:
    """Between two terms of this leader, another one may have led and written."""
    cluster, leader = leader_with_lease()

    def lose_leadership_and_win_it_back() -> None:
        leader.machine.meanwhile = lambda: None
        cluster.isolate(1)
        cluster.run_until(lambda: cluster.serving() is cluster.members[2])
        cluster.heal()
        cluster.write(2, "SET k new")
        cluster.run(0.5)
        cluster.crash(2)
        cluster.run_until(lambda: leader.has_lease(cluster.now))

    leader.machine.meanwhile = lose_leadership_and_win_it_back

    assert read(cluster, leader) is None
    assert leader.has_lease(cluster.now)
    assert read(cluster, leader) == [b"new"]


def test_lease_renewed_during_the_read_counts() -> None:
    """Heartbeats renew the lease of the same term all the time."""
    cluster, leader = leader_with_lease()
    leader.machine.meanwhile = lambda: cluster.run(2.0)

    assert read(cluster, leader) == [b"old"]


def test_read_of_several_keys_with_the_lock_is_atomic() -> None:
    """It sees all operations of an entry or none."""
    cluster = Cluster(3)
    leader = cluster.run_until_serving()
    responses = []

    def two_keys(machine: StateMachine) -> list[bytes | None]:
        return [machine.get(b"a"), machine.get(b"b")]

    for i in range(20):
        both = (Operation(Code.SET, key, b"%d" % i) for key in (b"a", b"b"))
        cluster.batch(leader.id, *both)
        responses.append(cluster.query(leader.id, two_keys))
        cluster.run(0.0005)
    cluster.run(0.1)

    served = [response.outcome.value for response in responses if isinstance(response.outcome, Served)]
    assert len(served) == 20
    assert all(a == b for a, b in served)


def test_follower_refuses_a_read_of_several_keys() -> None:
    cluster = Cluster(3)
    leader = cluster.run_until_serving()
    cluster.run(0.1)
    follower = next(i for i in cluster.members if i != leader.id)

    response = cluster.query(follower, lambda machine: sorted(machine.all_keys()))

    assert response.outcome == NotLeader(leader.id)


def test_confirmation_takes_the_place_of_the_lease_in_its_term() -> None:
    cluster, leader = leader_with_lease(NO_LEASES)
    term = leader.raft.current_term

    found = leader.replica.read_without_lock([b"k"], lambda: cluster.now, term)

    assert found is not None
    assert found.values() == [b"old"]
    assert leader.replica.read_without_lock([b"k"], lambda: cluster.now, term + 1) is None


def test_confirmed_read_needs_all_committed_entries_to_be_applied() -> None:
    cluster, leader = leader_with_lease(NO_LEASES)
    leader.machine.applied_index -= 1

    assert leader.replica.read_without_lock([b"k"], lambda: cluster.now, leader.raft.current_term) is None


def test_leader_that_steps_down_during_a_confirmed_read_returns_nothing() -> None:
    cluster, leader = leader_with_lease(NO_LEASES)
    request = AppendEntries(leader.id % 3 + 1, leader.id, 99, leader.raft.log.last, (), 0, 0, 1)
    leader.machine.meanwhile = lambda: leader.raft.step(request, cluster.now)

    assert leader.replica.read_without_lock([b"k"], lambda: cluster.now, leader.raft.current_term) is None
