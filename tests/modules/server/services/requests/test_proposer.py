"""Reads and writes through the proposer."""

import time
from types import SimpleNamespace

import pytest

from raftkv.common.protocol.operations import Code, Operation, Result, Status, decode_batch
from raftkv.core.raft.types import EntryKind, Proposal
from raftkv.core.replica.inputs import Applied, NotLeader, Refused, Served, Unknown
from raftkv.server.services import failures
from raftkv.server.services.requests.proposer import Proposer
from tests.support.compiled import plain_only


@plain_only
def test_bug_in_a_read_fails_that_call_alone():
    """An exception in the replica's round would stop the node, and the client would go on to the next one."""
    host = SimpleNamespace(is_leader=True, enqueue=lambda item: item.caller.respond(Served(item.read(None))))
    host.confirm = lambda confirmed: False
    proposer = Proposer(host, link=None, timeout=10.0)
    outcomes = []
    for serializable in (True, False):
        proposer.read(lambda machine: machine.missing, None, outcomes.append, serializable)
    proposer.read_as_leader(lambda machine: machine.missing, outcomes.append)
    assert outcomes == [failures.INTERNAL] * 3


@plain_only
@pytest.mark.parametrize(("term", "expected"), [(3, "read in 3"), (4, "read in 4"), (0, None)])
def test_result_of_a_read_counts_only_if_its_own_term_is_confirmed(term, expected):
    waiting, queries, outcomes = [], [], []
    host = SimpleNamespace(serving_term=3, confirm=lambda then: waiting.append(then) or True, enqueue=queries.append)

    def shortcut(keys, confirmed_in=0):
        return f"read in {confirmed_in}" if confirmed_in else None

    waiter = SimpleNamespace(respond=outcomes.append)
    assert Proposer(host, None, 10.0).linearize(len, lambda: waiter, (), (), shortcut) is None
    assert outcomes == queries == []
    waiting[0](term)
    assert outcomes == ([Served(expected)] if expected else [])
    assert [query.confirmed_in for query in queries] == ([] if expected else [0])


@plain_only
@pytest.mark.parametrize("asks", [True, False], ids=["question fails", "no question"])
@pytest.mark.parametrize(("term", "expected"), [(3, "on arrival"), (4, "later")])
def test_read_that_waits_for_heartbeats_keeps_its_result_within_the_term(asks, term, expected):
    """Otherwise it could show a write that its client has sent after it."""
    waiting, queries = [], []
    host = SimpleNamespace(serving_term=3, confirm=lambda then: waiting.append(then) or asks, enqueue=queries.append)

    def shortcut(keys, confirmed_in=0):
        return "on arrival" if confirmed_in else None

    assert Proposer(host, None, 10.0).linearize(lambda machine: "later", object, (), (), shortcut) is None
    if asks:
        waiting[0](0)
    host.serving_term = term
    assert [(query.confirmed_in, query.read(None)) for query in queries] == [(0, expected)]


def test_follower_reads_only_when_it_has_applied_the_read_index():
    queries, asked = [], []
    host = SimpleNamespace(is_leader=False, submit=queries.append, is_batching=lambda: True)
    Proposer(host, SimpleNamespace(read_index=lambda done, _: asked.append(done)), 10.0).read(
        lambda _: None, None, lambda _: None
    )
    assert not queries
    asked[0](17)
    assert [query.index for query in queries] == [17]


class Leader:
    """A host that leads, until it does not any more."""

    def __init__(self):
        self.is_leader = self.etcd_api_enabled = True
        self.term = 1
        self.lacks_majority = False
        self.writes = []
        self.enqueue = self.writes.append
        self.confirm = lambda confirmed: False

    def is_batching(self):
        return True

    def refuses_writes(self):
        return self.lacks_majority


class Forwarded:
    def __init__(self):
        self.keys = []
        self.done = []

    def write(self, operation, done, auth_revision, call):
        self.keys.append(operation.key)
        self.done.append(done)

    def flush(self): ...


def keys_of(writes):
    return [[operation.key for operation in decode_batch(write.proposal.payload).operations] for write in writes]


def put(key, value=b""):
    return Operation(Code.PUT, key, value)


def test_writes_that_arrive_together_share_an_entry():
    host, outcomes = Leader(), []
    proposer = Proposer(host, Forwarded(), 10.0, max_batch_bytes=2000)
    for key, size in ((b"a", 1), (b"b", 1), (b"c", 3000), (b"d", 1), (b"e", 997), (b"f", 2)):
        proposer.write(put(key, bytes(size)), 0, lambda outcome, key=key: outcomes.append((key, outcome)))
    assert not host.writes
    proposer.flush()
    assert keys_of(host.writes) == [[b"a", b"b"], [b"c"], [b"d", b"e"], [b"f"]]
    host.writes[0].caller.respond(Applied([Result(Status.DONE, 1), Result(Status.DONE, 2)]))
    assert outcomes == [(b"a", Result(Status.DONE, 1)), (b"b", Result(Status.DONE, 2))]


def test_round_includes_the_collected_writes():
    host, rounds = Leader(), []
    host.run_queued = lambda: rounds.append(keys_of(host.writes))
    proposer = Proposer(host, Forwarded(), 10.0)
    proposer.write(put(b"a"), 0, lambda _: None)
    proposer.run_round()
    assert rounds == [[[b"a"]]]


@pytest.mark.parametrize(
    ("outcome", "of_write", "of_own_entry"),
    [
        (Applied([Result(Status.DONE)]), [Result(Status.DONE)], [None]),
        (NotLeader(2), [], [failures.LEADER_CHANGED]),
        (Refused("no majority", try_again=True), [failures.NOT_STORABLE], [failures.TIMED_OUT_LEADER_LOST]),
        (Unknown("stepped down"), [failures.TIMED_OUT_LEADER_LOST], [failures.TIMED_OUT_LEADER_LOST]),
    ],
)
def test_outcome_of_a_write_and_of_the_members_own_entry(outcome, of_write, of_own_entry):
    host, link, written, proposed = Leader(), Forwarded(), [], []
    proposer = Proposer(host, link, 10.0)
    proposer.write(put(b"a"), 0, written.append)
    proposer.flush()
    proposer.propose_in_term(Proposal(EntryKind.RENEWALS, b""), host.term, [proposed.append])
    for write in host.writes:
        write.caller.respond(outcome)
    assert written == of_write
    assert proposed == of_own_entry
    assert link.keys == ([] if of_write else [b"a"])


def test_follower_acknowledges_no_write_once_no_majority_can_store_it():
    host, link, outcomes = Leader(), Forwarded(), []
    host.is_leader = False
    proposer = Proposer(host, link, 10.0)
    proposer.write(put(b"in flight"), 0, outcomes.append)
    proposer.flush()
    host.lacks_majority = True
    link.done[0](Result(Status.DONE, 1))
    proposer.write(put(b"later"), 0, outcomes.append)
    proposer.flush()
    assert link.keys == [b"in flight"]
    assert outcomes == [failures.TIMED_OUT, failures.NOT_STORABLE]


def test_large_write_gets_more_time_and_delays_no_other_timeout(monkeypatch):
    proposer, now = Proposer(Leader(), Forwarded(), 10.0), 0.0
    monkeypatch.setattr(time, "monotonic", lambda: now)
    timed_out_at = {}
    for size in (1 << 20, 100):
        proposer.write(Operation(Code.SET, b"k", bytes(size)), 0, lambda _, size=size: timed_out_at.update({size: now}))
    while now < 60:
        now += 1.0
        proposer.tick()
    assert timed_out_at == {100: 10.0, 1 << 20: 30.0}


def test_writes_of_an_entry_go_to_the_next_leader_unless_their_time_is_over(monkeypatch):
    host, link = Leader(), Forwarded()
    proposer = Proposer(host, link, 10.0)
    now = time.monotonic()
    monkeypatch.setattr(time, "monotonic", lambda: now)
    outcomes = []
    proposer.write(put(b"early"), 0, outcomes.append)
    now += 9.0
    proposer.write(put(b"late"), 0, outcomes.append)
    proposer.flush()
    now += 2.0
    proposer.tick()
    assert outcomes == [failures.TIMED_OUT]
    [write] = host.writes
    assert write.caller.is_waiting()
    write.caller.respond(NotLeader(2))
    assert link.keys == [b"late"]


@plain_only
def test_follower_wants_commits_after_a_callers_read_but_not_after_a_probe(monkeypatch):
    host, now = Leader(), 0.0
    host.is_leader = False
    monkeypatch.setattr(time, "monotonic", lambda: now)
    proposer = Proposer(host, SimpleNamespace(read_index=lambda *_: None), 10.0)
    for serializable in (True, False):
        proposer.read(lambda _: None, None, lambda _: None, serializable)
        assert not proposer.wants_commits
        proposer.read(lambda _: None, SimpleNamespace(is_unchecked=False), lambda _: None, serializable)
        assert proposer.wants_commits
        now += 10.0
        proposer.tick()
        assert not proposer.wants_commits


@plain_only
def test_extended_timeouts_apply_only_to_later_calls_and_only_while_enabled(monkeypatch):
    proposer = Proposer(Leader(), link=None, timeout=10.0)
    earlier, later = [], []
    proposer.read_as_leader(len, earlier.append)
    proposer.extend_timeouts(True)
    proposer.read_as_leader(len, later.append)
    proposer.extend_timeouts(True)
    now = time.monotonic() + 11
    monkeypatch.setattr(time, "monotonic", lambda: now)
    proposer.tick()
    assert (earlier, later) == ([failures.TIMED_OUT], [])
    proposer.extend_timeouts(False)
    now += 11
    proposer.tick()
    assert later == [failures.TIMED_OUT]
