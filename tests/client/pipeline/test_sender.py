"""The thread that makes a call also sends it, unless other calls are unanswered."""

from __future__ import annotations

import threading
from typing import Any, cast

import pytest

from raftkv.client.pipeline.calls import CALL, GET, Call
from raftkv.client.pipeline.connection import MAX_METHODS, Connection
from raftkv.client.pipeline.outbox import Outbox
from raftkv.client.pipeline.sender import Sender
from raftkv.protocol.operations import Code
from raftkv.wire.raft_pb2 import ClientRequest

LATER = 1e9


class Wire:
    """What a connection's stream carries."""

    def __init__(self) -> None:
        self.requests: list[ClientRequest] = []

    def send(self, data: bytes) -> None:
        self.requests.append(ClientRequest.FromString(data))


class Play:
    def __init__(self) -> None:
        self.outbox, self.wire, self.rings = Outbox(), Wire(), 0
        self.outbox.begin_session(7)
        self.sender = Sender(self.outbox, self._ring)
        self.sender.is_polling = True
        self.connect()

    def connect(self) -> None:
        self.connection = self.sender.connection = Connection(cast(Any, None))
        self.connection.stream = cast(Any, self.wire)
        self.sender.send_waiting()

    def _ring(self) -> None:
        self.rings += 1

    def add(self, code: int = Code.SET) -> Call:
        call = Call(code, b"key", b"", b"", LATER)
        assert not self.outbox.add(call)
        return call


@pytest.fixture
def play() -> Play:
    return Play()


@pytest.mark.parametrize("code", [Code.SET, GET])
def test_caller_sends_its_call_without_waking_the_clients_thread(play: Play, code: int) -> None:
    call = play.add(code)
    play.sender.send(call)
    assert (len(play.wire.requests), play.rings) == (1, 0)
    play.sender.send_waiting()
    assert [message.calls for message in play.connection.in_flight.values()] == [[call]]
    assert [*play.connection.in_flight] == [play.wire.requests[0].id]


def test_large_call_is_left_to_the_clients_thread(play: Play) -> None:
    call = Call(Code.SET, b"key", bytes(1 << 20), b"", LATER)
    assert not play.outbox.add(call)
    play.sender.send(call)
    assert (len(play.wire.requests), play.rings) == (0, 1)
    play.sender.send_waiting()
    assert len(play.wire.requests) == 1


def test_call_is_not_sent_by_its_thread_while_another_is_unanswered(play: Play) -> None:
    play.sender.send(play.add())
    play.sender.send(play.add())
    assert (len(play.wire.requests), play.rings) == (1, 0)


def test_clients_thread_sends_the_calls_if_several_threads_submit_at_once(play: Play) -> None:
    calls = [play.add(), play.add()]
    for call in calls:
        play.sender.send(call)
    assert (len(play.wire.requests), play.rings) == (0, 2)


def test_call_that_another_thread_has_sent_is_not_sent_again(play: Play) -> None:
    """Its caller's thread may be stopped for long between submitting the call and sending it."""
    call = play.add()
    play.sender.send_waiting()
    play.connection.answered(1)
    play.sender.send_waiting()
    play.sender.send(call)
    assert len(play.wire.requests) == 1
    play.add()
    play.sender.send_waiting()
    assert len(play.wire.requests) == 2


def test_methods_beyond_the_limit_wait_for_answers_and_writes_do_not(play: Play) -> None:
    for _ in range(MAX_METHODS + 2):
        play.add(CALL)
    play.sender.send_waiting()
    assert len(play.wire.requests) == MAX_METHODS
    play.add()
    play.sender.send_waiting()
    assert play.wire.requests[-1].batch
    play.connection.answered(1)
    play.connection.answered(2)
    play.sender.send_waiting()
    assert len(play.wire.requests) == MAX_METHODS + 2


def test_write_is_not_sent_without_a_session(play: Play) -> None:
    play.outbox.session = 0
    assert play.sender.revoke_permit()
    play.sender.send_waiting()
    play.sender.send(play.add())
    assert (len(play.wire.requests), play.rings) == (0, 1)


def test_clients_thread_waits_until_a_callers_thread_has_sent_its_call(play: Play) -> None:
    inside, go_on = threading.Event(), threading.Event()
    send = play.wire.send

    def send_slowly(data: bytes) -> None:
        inside.set()
        assert go_on.wait(10)
        send(data)

    play.wire.send = send_slowly  # type: ignore[method-assign]
    caller = threading.Thread(target=play.sender.send, args=(play.add(),))
    caller.start()
    assert inside.wait(10)
    assert not play.sender.revoke_permit(timeout=10.0)
    go_on.set()
    caller.join()
    assert play.rings == 1
    assert play.sender.revoke_permit()


@pytest.mark.parametrize("has_named_its_call", [False, True])
def test_connection_is_given_up_if_a_caller_was_stopped_while_it_sent(play: Play, has_named_its_call: bool) -> None:
    """The call may have been sent, and counts as such: it keeps its number."""
    call = play.add()
    permit = play.sender._permits.pop()
    permit.call = call if has_named_its_call else None
    assert not play.sender.revoke_permit(timeout=10.0)
    assert not play.sender.revoke_permit(timeout=0.0)
    assert play.connection.may_be_locked
    assert [*play.connection.writes_in_flight()] == [call]
    assert (call.session, call.sequence, play.outbox.next_sequence) == (7, 1, 2)


def test_permit_that_is_returned_after_it_was_revoked_stays_invalid(
    play: Play, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Otherwise the next write would look unsent, and the write after it would get the same number."""
    inside, go_on = threading.Event(), threading.Event()
    has_only = play.outbox.has_only

    def pause(call: Call) -> bool:
        inside.set()
        assert go_on.wait(10)
        return has_only(call)

    with monkeypatch.context() as patch:
        patch.setattr(play.outbox, "has_only", pause)
        caller = threading.Thread(target=play.sender.send, args=(play.add(),))
        caller.start()
        assert inside.wait(10)
        assert not play.sender.revoke_permit(timeout=0.0)
        play.connect()
        go_on.set()
        caller.join()
    for number in (2, 3):
        call = play.add()
        play.sender.send(call)
        play.sender.send_waiting()
        assert [*play.connection.writes_in_flight()] == [call]
        assert call.sequence == number
        play.connection.answered(play.wire.requests[-1].id)
        play.sender.send_waiting()


def test_permit_that_was_revoked_sends_nothing(play: Play, monkeypatch: pytest.MonkeyPatch) -> None:
    has_only, call = play.outbox.has_only, play.add()

    def revoke(call: Call) -> bool:
        assert not play.sender.revoke_permit(timeout=0.0)
        return True

    monkeypatch.setattr(play.outbox, "has_only", revoke)
    assert not play.sender.send(call)
    assert not play.wire.requests
    assert not has_only(call)


def test_thread_that_sends_its_call_leaves_the_number_to_the_clients_threads(play: Play) -> None:
    call = play.add()
    permit = play.sender._permits.pop()
    assert not play.sender.revoke_permit(timeout=0.0)
    call.session, call.sequence = 8, 5  # of the next session
    permit.send(call)
    assert (call.session, call.sequence) == (8, 5)


def test_call_given_up_right_after_it_was_sent_keeps_its_number_in_use(play: Play) -> None:
    call = play.add()
    play.sender.send(call)
    assert call.claim()
    play.sender.send_waiting()
    assert play.outbox.given_up == {1}


def test_cancelled_retry_does_not_hold_up_the_writes_after_it(play: Play) -> None:
    """Nothing is in flight then, so no answer would make the client look again."""
    first, second, third = calls = [play.add() for _ in range(3)]
    play.sender.send_waiting()
    assert [*play.connection.writes_in_flight()] == calls
    second.in_doubt = True
    play.outbox.give_up(second)
    play.outbox.send_again([first, third])  # the leader has refused the message
    assert first.claim()
    play.connect()
    assert [*play.connection.writes_in_flight()] == [third]
    play.sender.send(play.add())
    assert len(play.wire.requests) == 2, "a later write does not overtake the one that was sent again"
