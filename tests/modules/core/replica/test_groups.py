"""The small writes of a round share a log entry, and each caller notices nothing of it."""

import pytest

from raftkv.common.protocol import signatures as ops
from raftkv.common.protocol.operations import Code, Operation, Result, Status, encode_arguments, encode_operations
from raftkv.common.protocol.queue_keys import decode_job
from raftkv.common.protocol.versions import GROUPS_VERSION
from raftkv.core.raft.types import Entry, EntryKind, LogPosition, Proposal
from raftkv.core.replica.groups import MAX_GROUP_WRITES
from raftkv.core.replica.inputs import Applied, NotLeader, Unknown, Write
from raftkv.core.state.entries import UNCHECKED, group_of, proposal_of
from raftkv.core.state.machine import StateMachine
from raftkv.core.state.term_settings import TermSettings, encode_settings
from raftkv.server.services.coordination.waits import Waiter, Waits
from raftkv.tools.datadir.dump import describe
from tests.support.lone_replica import DONE, leading
from tests.support.raft_member import Response
from tests.support.request_machine import SETTINGS


def write(code, key=b"", value=b"", session=0, sequence=0):
    batch = encode_operations([Operation(code, key, value, b"", sequence)], session, min(session, 1))
    return Write(proposal_of(batch, UNCHECKED), Response())


def commit(lone, *writes):
    """Returns the new entries."""
    before = lone.storage.last_index()
    lone.run_round(*writes)
    lone.run_round(lone.ack(2))
    return lone.storage.entries(before + 1, lone.storage.last_index(), 1 << 30)


@pytest.fixture
def lone():
    lone = leading()
    settings = Proposal(EntryKind.SETTINGS, encode_settings(TermSettings(b"c" * 16, 10, 60_000, 10)))
    commit(lone, Write(settings, Response()), write(Code.SET, b"first"))
    lone.replica.machine.cluster_version = GROUPS_VERSION
    return lone


def test_each_write_of_a_group_gets_its_own_result(lone):
    writes = [write(Code.SET, b"k", b"1"), write(Code.SET_IF_ABSENT, b"k", b"2"), write(Code.DELETE, b"k")]
    [entry] = commit(lone, *writes)
    assert describe(entry) == ["SET k 1", "SETNX k 2", "DEL k"]
    assert [each.caller.outcome for each in writes] == [Applied([r]) for r in (DONE, Result(Status.NOT_DONE), DONE)]


def test_lock_passes_to_a_waiter_of_the_same_group(lone):
    def write_of(arguments):
        batch = encode_operations([Operation(*encode_arguments(arguments))], 0, 0)
        return Write(proposal_of(batch, UNCHECKED), Response())

    machine = lone.replica.machine
    holder, *waiters = (write_of(ops.Lock(b"lock/", b"", lease, ttl=60, waits=1)) for lease in (1, 2, 3))
    commit(lone, Write(Proposal(EntryKind.SETTINGS, encode_settings(SETTINGS)), Response()), holder)
    release = write_of(ops.Unlock(b"lock/", 1, holder.caller.outcome.results[0].value))
    assert len(commit(lone, *waiters, release)) == 1
    results = [each.caller.outcome.results[0] for each in (*waiters, release)]
    assert [each.status for each in results] == [Status.NOT_DONE, Status.NOT_DONE, Status.DONE]
    assert [Waits(None).ask(machine, Waiter(b"lock/", lease, False, None)) for lease in (2, 3)] == [results[0].value, 0]


@pytest.mark.parametrize(("are_large", "entries"), [(False, 1), (True, 2)])
def test_takes_share_an_entry_unless_the_jobs_are_large(lone, are_large, entries):
    def write_of(arguments, takes_large_jobs=False):
        batch = encode_operations([Operation(*encode_arguments(arguments))], 0, 0)
        return Write(proposal_of(batch, UNCHECKED), Response(), takes_large_jobs)

    puts = [write_of(ops.PutJob(b"q/", b"x", 0, id)) for id in (b"a", b"b")]
    commit(lone, Write(Proposal(EntryKind.SETTINGS, encode_settings(SETTINGS)), Response()), *puts)
    takes = [write_of(ops.TakeJob(b"q/", lease=lease, ttl=60), are_large) for lease in (1, 2)]
    assert len(commit(lone, *takes)) == entries
    results = [each.caller.outcome.results[0] for each in takes]
    assert [decode_job(each.response).id for each in results] == [b"a", b"b"]
    acks = [write_of(ops.AckJob(b"q/", n + 1, results[n].value, id)) for n, id in enumerate((b"a", b"b"))]
    assert len(commit(lone, *acks)) == 1
    assert [each.caller.outcome for each in acks] == [Applied([DONE])] * 2


def write_all(*operations, session=0):
    numbered = [Operation(*encode_arguments(each), session and number) for number, each in enumerate(operations, 1)]
    return Write(proposal_of(encode_operations(numbered, session, min(session, 1)), UNCHECKED), Response())


def test_workers_share_an_entry_for_their_acknowledgements_and_takes(lone):
    puts = [write_all(ops.PutJob(b"q", b"x", 0, id)) for id in (b"a", b"b", b"c", b"d", b"e")]
    takes = [write_all(ops.TakeJob(b"q", lease, ttl=60)) for lease in (1, 2)]
    opened = write(Code.OPEN_SESSION)
    commit(lone, Write(Proposal(EntryKind.SETTINGS, encode_settings(SETTINGS)), Response()), *puts, *takes, opened)
    first, second, session = (each.caller.outcome.results[0].value for each in (*takes, opened))
    pair = ops.AckJob(b"q", 1, first, b"a"), ops.TakeJob(b"q", 3, ttl=60)
    worker, repeated = (write_all(*pair, session=session) for _ in range(2))
    stale = write_all(ops.AckJob(b"q", 2, second + 1, b"b"), ops.TakeJob(b"q", 4, ttl=60))
    other = write(Code.SET, b"k")
    assert len(commit(lone, worker, other, stale, repeated)) == 1
    pairs = [each.caller.outcome.results for each in (worker, stale, repeated)]
    found = [(ack.status, decode_job(take.response).id) for ack, take in pairs]
    assert found == [(Status.DONE, b"c"), (Status.NOT_DONE, b"d"), (Status.DONE, b"c")]
    assert other.caller.outcome == Applied([DONE])
    assert lone.replica.machine.jobs.free(b"q") == 1


def test_no_caller_gets_the_result_of_another_if_a_batch_is_malformed_as_a_whole(lone):
    without_history = write_all(ops.AckJob(b"q", 1, 1, b"a"), ops.TakeJob(b"q", 2, ttl=60))
    writes = [without_history, write(Code.SET, b"k"), write(Code.DELETE, b"none")]
    assert len(commit(lone, *writes)) == 1
    assert [type(each.caller.outcome) for each in writes] == [Unknown] * 3


def test_no_group_is_proposed_until_all_members_can_apply_one(lone):
    lone.replica.machine.cluster_version = GROUPS_VERSION - 1
    assert len(commit(lone, write(Code.SET, b"a"), write(Code.SET, b"b"))) == 2


def test_writes_keep_their_order_around_one_that_is_too_large_for_a_group(lone):
    values = [b"1", b"2", b"3" * 5000, b"4", b"5"]
    entries = commit(lone, *(write(Code.SET, b"k", value) for value in values))
    assert [[line[6] for line in describe(entry)] for entry in entries] == [["1", "2"], ["3"], ["4", "5"]]


def test_a_group_has_a_limit(lone):
    entries = commit(lone, *(write(Code.SET, b"k") for _ in range(MAX_GROUP_WRITES + 2)))
    assert [len(describe(entry)) for entry in entries] == [MAX_GROUP_WRITES, 2]


def test_sessions_of_one_round_differ_and_a_repeated_write_is_applied_once(lone):
    opened = [write(Code.OPEN_SESSION) for _ in range(2)]
    commit(lone, *opened)
    one, other = (each.caller.outcome.results[0].value for each in opened)
    writes = [write(Code.SET, b"k", b"%d" % session, session, 1) for session in (one, other, one)]
    assert len(commit(lone, *writes)) == 1
    assert one != other
    assert lone.replica.machine.get(b"k") == b"%d" % other


def test_write_whose_caller_has_given_up_is_left_out(lone):
    writes = [write(Code.SET, key) for key in (b"a", b"b", b"c")]
    writes[1].caller.is_waiting = lambda: False
    commit(lone, *writes)
    assert [type(each.caller.outcome) for each in writes] == [Applied, NotLeader, Applied]
    assert lone.replica.machine.get(b"b") is None


def test_all_callers_of_a_group_learn_that_the_leadership_is_lost(lone):
    writes = [write(Code.SET, b"k") for _ in range(4)]
    lone.run_round(*writes[:2])
    lone.run_round(lone.append_of_term_2(LogPosition(1, 1)), *writes[2:])
    assert [type(each.caller.outcome) for each in writes] == [Unknown, Unknown, NotLeader, NotLeader]


def test_malformed_group_changes_nothing():
    group = group_of([write(Code.SET, b"a").proposal, write(Code.SET, b"b").proposal])
    for payload in b"", group.payload[:-1], group.payload + b"\2", group_of([group]).payload:
        machine = StateMachine()
        assert machine.apply(Entry(1, 1, EntryKind.GROUP, payload)) == [Result(Status.MALFORMED)]
        assert len(machine) == 0
