"""The writes that a follower forwards to the leader: each is applied once, and its caller learns the outcome."""

import time

import pytest

from raftkv.common.protocol.operations import REFUSED, Code, Operation, Result, Status, decode_batch
from raftkv.common.rpc import StatusCode
from raftkv.common.rpc.errors import RpcError
from raftkv.server.services import failures
from raftkv.server.services.requests.forwarding import LeaderLink
from raftkv.wire import raft_pb2 as wire
from tests.support.processes import wait_until

PUT = Operation(Code.PUT, b"k", b"v")
TRANSACTION = Operation(Code.REQUEST, b"\x03")
UNKNOWN = Result(Status.SESSION_UNKNOWN)


def applied(revision, response=None):
    return Result(Status.DONE, revision, response)


class Leader:
    """Takes the streams of a link, and responds when it is told to."""

    def __init__(self, max_unanswered=1000, **limits):
        self.requests = []
        """Of the present stream."""
        self.addresses = ["leader"]
        self.connected = []
        """The addresses of all streams."""
        self.has_threads = True
        self.link = LeaderLink(
            lambda: self.addresses, self._connect, lambda call: True, lambda: max_unanswered, 60.0, **limits
        )

    def _connect(self, address, received, ended):
        self.requests = []
        self.connected.append(address)
        self.received = received
        self.reply = lambda **fields: received(wire.ClientReply(**fields).SerializeToString())
        self.end = lambda: ended(RpcError(StatusCode.UNAVAILABLE, ""))
        if not self.has_threads:
            self.end()
        return self

    def send(self, data):
        self.requests.append(wire.ClientRequest.FromString(data))

    def cancel(self): ...

    def await_connection(self):
        """The link pauses before its next attempt."""
        before = len(self.connected)
        wait_until(lambda: self.link.tick() or len(self.connected) > before, "the next attempt")

    def open_session(self, session):
        request = next(request for request in self.requests if request.batch)
        assert decode_batch(request.batch).operations[0].code is Code.OPEN_SESSION
        self.requests.clear()
        self.reply(id=request.id, session=session)

    def batches(self):
        """(session, sequence numbers) of each."""
        batches = [decode_batch(request.batch) for request in self.requests]
        return [(batch.session, [operation.sequence for operation in batch.operations]) for batch in batches]

    def write(self, *operations):
        """The outcomes of each, as they come in."""
        outcomes = [[] for _ in operations]
        for operation, taken in zip(operations, outcomes, strict=True):
            self.link.write(operation, taken.append, auth_revision=0, call=1)
        self.link.flush()
        return outcomes


@pytest.fixture
def leader():
    return Leader()


def test_write_of_an_ended_session_is_sent_again_in_the_next_one(leader):
    [outcomes] = leader.write(PUT)
    leader.open_session(7)
    leader.requests.clear()
    leader.link.applied(7, [(1, UNKNOWN)])
    assert outcomes == []
    leader.open_session(8)
    assert leader.batches() == [(8, [1])]
    leader.link.applied(8, [(1, applied(5))])
    assert outcomes == [applied(5)]


def test_reply_that_cannot_be_decoded_ends_the_stream_and_the_write_is_sent_again(leader):
    [outcomes] = leader.write(PUT)
    leader.open_session(7)
    leader.received(b"\xff")
    leader.await_connection()
    assert (leader.batches(), outcomes) == ([(7, [1])], [])


def test_leader_that_does_not_know_the_session_changes_nothing_before_this_member_has_applied_the_write(leader):
    """An earlier write may have been applied and not be known here yet. Sent again, it would be applied twice."""
    [first] = leader.write(PUT)
    leader.open_session(7)
    [second] = leader.write(PUT)
    leader.reply(id=leader.requests[0].id, statuses=bytes([Status.DONE]))
    leader.reply(id=leader.requests[1].id, statuses=bytes([Status.SESSION_UNKNOWN]))
    leader.requests.clear()
    leader.link.applied(7, [(1, applied(5))])
    leader.link.applied(7, [(2, UNKNOWN)])
    leader.open_session(8)
    assert leader.batches() == [(8, [1])]
    assert (first, second) == ([applied(5)], [])


def test_write_before_the_one_that_finds_the_session_ended_is_not_sent_again(leader):
    """This member has got its effects in a snapshot."""
    [first] = leader.write(PUT)
    leader.open_session(7)
    leader.write(PUT)
    leader.link.applied(7, [(2, UNKNOWN)])
    assert first == [failures.TIMED_OUT_LEADER_LOST]


def test_write_that_was_sent_twice_is_not_sent_in_another_session(leader):
    [outcomes] = leader.write(PUT)
    leader.open_session(7)
    leader.end()
    leader.await_connection()
    assert leader.batches() == [(7, [1])]
    leader.link.applied(7, [(1, UNKNOWN)])
    assert outcomes == [failures.TIMED_OUT_LEADER_LOST]


def test_write_that_waits_to_be_sent_again_is_not_sent_in_another_session(leader):
    """This member may have got its effects in a snapshot."""
    outcomes = leader.write(*[PUT._replace(value=bytes(900_000))] * 20)
    leader.open_session(7)
    for batch in leader.requests:  # grows meanwhile
        leader.reply(id=batch.id, statuses=bytes(2))
    assert leader.batches()[-1] == (7, [19, 20])
    leader.link.missed()
    leader.link.flush()
    assert leader.batches()[-1] == (7, [9, 10])
    leader.link.applied(7, [(1, UNKNOWN)])
    assert outcomes == [[failures.TIMED_OUT_LEADER_LOST]] * 20


def test_new_leader_is_asked_though_the_stream_to_the_old_one_has_not_ended(leader):
    """The old one may be paused."""
    leader.write(PUT)
    leader.open_session(7)
    leader.requests.clear()
    leader.addresses = ["new leader"]
    leader.await_connection()
    assert leader.batches() == [(7, [1])]


def test_leader_that_moves_is_reached_where_it_listens(leader):
    """It listens at its new address only after a restart."""
    leader.write(PUT)
    leader.addresses = ["new", "leader"]
    leader.link.tick()
    assert leader.connected == ["leader"], "the stream that works has been kept"
    for _ in range(2):
        leader.end()
        leader.await_connection()
    assert leader.connected == ["leader", "new", "leader"]


def test_leader_that_has_moved_is_reached_again_where_it_has_responded(leader):
    """Its former machine may be switched off, and an attempt to reach it takes seconds."""
    leader.addresses = ["new", "former"]
    leader.write(PUT)
    leader.open_session(7)
    for _ in range(2):
        leader.end()
        leader.await_connection()
    assert leader.connected == ["new", "new", "former"]


@pytest.mark.timeout(10)  # it used to wait for itself
def test_stream_whose_thread_cannot_be_started_is_opened_again(leader):
    leader.has_threads = False
    leader.write(PUT)
    assert leader.requests == []
    leader.has_threads = True
    leader.await_connection()
    leader.open_session(7)
    assert leader.batches() == [(7, [1])]


def test_lost_response_is_not_reported_as_an_empty_one(leader):
    transaction, put = leader.write(TRANSACTION, PUT)
    leader.open_session(7)
    leader.link.applied(7, [(1, applied(5)), (2, applied(6))])
    assert (transaction, put) == ([failures.TIMED_OUT_LEADER_LOST], [applied(6)])


def test_read_waits_for_an_index_that_is_asked_for_after_it(leader):
    """The one that is under way may be older than a write that was acknowledged before the read."""
    first, second = [], []
    leader.link.read_index(first.append)
    leader.link.flush()
    leader.link.read_index(second.append)
    leader.link.flush()
    [asked] = leader.requests
    leader.reply(id=asked.id, number=5)
    assert (first, second) == ([5], [])
    leader.reply(id=leader.requests[-1].id, number=6)
    assert second == [6]


def test_read_fails_after_the_timeout_if_no_leader_is_known(leader, monkeypatch):
    now = 0.0
    monkeypatch.setattr(time, "monotonic", lambda: now)
    leader.addresses = []
    first, second = [], []
    leader.link.read_index(first.append)
    now = 30.0
    leader.link.read_index(second.append)
    now = 60.0
    leader.link.tick()
    assert (first, second) == ([failures.TIMED_OUT], [])
    leader.addresses = ["leader"]
    leader.link.tick()
    leader.reply(id=leader.requests[-1].id, number=5)
    assert (first, second) == ([failures.TIMED_OUT], [5])


def test_no_more_writes_are_under_way_than_a_session_keeps_results():
    leader = Leader(max_unanswered=2)
    leader.write(PUT, PUT, PUT)
    leader.open_session(7)
    assert leader.batches() == [(7, [1, 2])]
    leader.link.applied(7, [(1, applied(5))])
    assert leader.batches() == [(7, [1, 2]), (7, [3])]


def test_large_writes_go_in_batches_that_the_leader_takes(leader):
    large = PUT._replace(value=bytes(900_000))
    leader.write(large, large, large, PUT)
    leader.open_session(7)
    assert leader.batches() == [(7, [1, 2]), (7, [3, 4])]


def test_large_writes_wait_until_the_leader_has_responded_to_earlier_ones(leader):
    """Otherwise they fill the leader's capacity for requests. It refuses one, and the link sends all of them again."""
    leader.write(*[PUT._replace(value=bytes(900_000))] * 20)
    leader.open_session(7)
    assert leader.batches() == [(7, [number, number + 1]) for number in range(1, 11, 2)]
    leader.reply(id=leader.requests[0].id, statuses=bytes(2))
    assert leader.batches()[5:] == [(7, [11, 12])]


def test_late_reply_to_an_ended_session_says_nothing_of_the_writes_in_the_next_one(leader):
    """They have the same numbers."""
    [outcomes] = leader.write(PUT)
    leader.open_session(7)
    [batch] = leader.requests
    leader.link.applied(7, [(1, UNKNOWN)])
    leader.reply(id=batch.id, statuses=bytes([REFUSED]))
    assert outcomes == []


@pytest.mark.parametrize("limits", [{"max_batch_operations": 2}, {"max_batch_bytes": 8}])
def test_no_batch_exceeds_the_limits_of_the_settings(limits):
    """The leader would refuse it whole, and it would be sent again until its writes time out."""
    leader = Leader(**limits)
    leader.write(PUT, PUT, PUT)
    leader.open_session(7)
    assert leader.batches() == [(7, [1, 2]), (7, [3])]
