"""Each caller of a replica gets exactly one response."""

from dataclasses import replace
from typing import Any

import pytest

from raftkv.common.protocol.operations import Status
from raftkv.common.protocol.requests import RequestKind, request_operation
from raftkv.core.raft.messages import (
    AppendEntries,
    AppendEntriesReply,
)
from raftkv.core.raft.types import ORIGIN, LogPosition
from raftkv.core.replica.inputs import (
    Applied,
    NotLeader,
    Unknown,
    Unreachable,
)
from raftkv.core.state.etcd import responses
from raftkv.core.state.etcd.ranges import select_range
from raftkv.wire.etcd import rpc_pb2 as rpc
from tests.support.lone_replica import DONE, NO_LEASES, LoneReplica, leading
from tests.support.raft_cluster import Cluster
from tests.support.request_machine import SETTINGS


def test_follower_names_the_leader_to_its_callers() -> None:
    lone = LoneReplica()
    lone.run_round(lone.append_of_term_2(ORIGIN))
    (write, written), (query, read) = lone.write(), lone.query()

    lone.run_round(write, query)

    assert written.outcome == read.outcome == NotLeader(3)
    assert lone.replica.status().last_log_index == 0


def test_callers_learn_that_there_is_no_leader() -> None:
    lone = LoneReplica()
    (write, written), (query, read) = lone.write(), lone.query()

    lone.run_round(write, query)

    assert written.outcome == read.outcome == NotLeader(0)


def test_write_whose_caller_has_given_up_is_not_proposed() -> None:
    """The caller may send the write to another member, and earlier writes of its stream may not have been applied."""
    lone = leading()
    write, written = lone.write()
    written.wanted = False
    before = lone.replica.status().last_log_index

    lone.run_round(write)

    assert written.outcome == NotLeader(1)
    assert lone.replica.status().last_log_index == before


def test_results_are_in_the_order_of_the_operations() -> None:
    lone = leading(size=1)
    writes = [lone.write(command) for command in ("SETNX k 1", "SETNX k 2", "CAS k 1 3", "DEL missing", "garbage")]

    lone.run_round(*(write for write, _ in writes))

    statuses = [response.outcome.results[0].status for _, response in writes if isinstance(response.outcome, Applied)]
    assert statuses == [Status.DONE, Status.NOT_DONE, Status.DONE, Status.NOT_DONE, Status.MALFORMED]


def test_transaction_reads_only_where_its_caller_waits(monkeypatch: pytest.MonkeyPatch) -> None:
    """Reading many keys takes memory and time, and every member applies the transaction."""
    cluster, readers = Cluster(3), list[Any]()
    leader = cluster.run_until_serving()
    for member in cluster.members.values():
        member.machine._use_settings(SETTINGS)

    def note_and_read(store: Any, request: rpc.RangeRequest) -> Any:
        readers.append(store)
        return select_range(store, request)

    monkeypatch.setattr(responses, "select_range", note_and_read)
    put = rpc.RequestOp(request_put=rpc.PutRequest(key=b"k", value=b"v"))
    read = rpc.RequestOp(request_range=rpc.RangeRequest(key=b"k"))
    response = cluster.batch(leader.id, request_operation(RequestKind.TXN, rpc.TxnRequest(success=[put, read])))
    cluster.run(0.2)

    assert [member.machine.get(b"k") for member in cluster.members.values()] == [b"v"] * 3
    assert readers == [leader.machine]
    assert isinstance(response.outcome, Applied)
    assert response.outcome.results[0].response.responses[1].response_range.kvs[0].value == b"v"


def test_outcome_of_a_write_is_unknown_if_leadership_is_lost() -> None:
    lone = leading()
    write, response = lone.write()
    lone.run_round(write)

    lone.run_round(lone.append_of_term_2(LogPosition(1, 1)))

    assert response.outcome == Unknown("leadership was lost before the write was committed")


def test_outcome_is_unknown_if_another_entry_took_the_writes_place() -> None:
    lone = leading()
    write, response = lone.write()
    lone.run_round(write)

    lone.run_round(lone.append_of_term_2(LogPosition(1, 1), [2], commit=2))

    assert response.outcome == Unknown("another leader's entry has taken the write's place at index 2")
    assert lone.replica.machine.get(b"k") == b"other"


def test_write_that_the_next_leader_commits_at_once_is_applied() -> None:
    lone = leading()
    write, response = lone.write()
    lone.run_round(write)

    lone.run_round(lone.append_of_term_2(LogPosition(1, 2), commit=2))

    assert response.outcome == Applied([DONE])


def test_outcome_of_a_write_that_was_never_sent_is_unknown() -> None:
    lone = leading()
    write, response = lone.write()

    lone.run_round(write, lone.append_of_term_2(LogPosition(1, 1), [2]))

    assert isinstance(response.outcome, Unknown)
    assert [type(message) for message in lone.sent] == [AppendEntriesReply]


def test_read_is_refused_if_leadership_is_lost() -> None:
    lone = leading()
    query, response = lone.query()
    lone.run_round(query)

    lone.run_round(lone.append_of_term_2(LogPosition(1, 1)))

    assert response.outcome == NotLeader(3)


def test_leader_without_a_majority_responds_to_all_callers() -> None:
    lone = leading()
    (write, written), (query, read) = lone.write(), lone.query()
    lone.run_round(write, query)

    lone.now += NO_LEASES.election_timeout
    lone.run_round()

    assert isinstance(written.outcome, Unknown)
    assert read.outcome == NotLeader(0)


def test_write_after_the_end_of_the_leadership_is_refused() -> None:
    lone = leading()
    write, response = lone.write()

    lone.run_round(lone.append_of_term_2(LogPosition(1, 1)), write)

    assert response.outcome == NotLeader(3)


def test_stopped_member_responds_to_all_callers() -> None:
    lone = leading()
    (write, written), (query, read) = lone.write(), lone.query()
    lone.run_round(write, query)

    lone.replica.abandon("the node is stopping")
    lone.replica.abandon("the node is stopping")

    assert written.outcome == Unknown("the node is stopping")
    assert read.outcome == NotLeader(0), "nothing has been read, so the caller can ask another member"


def test_failed_call_reaches_the_algorithm() -> None:
    lone = leading()
    lone.run_round(lone.write()[0])
    lone.sent.clear()

    lone.run_round(Unreachable(3))
    lone.now = lone.replica.deadline()
    lone.run_round()

    assert [(m.recipient, m.entries) for m in lone.sent if isinstance(m, AppendEntries) and m.recipient == 3] == [
        (3, ())
    ]
    lone.sent.clear()
    lone.run_round(replace(lone.ack(3), match_index=1))
    again = [entry.index for m in lone.sent if isinstance(m, AppendEntries) for entry in m.entries]
    assert again == [2], "requests in flight count as lost"
