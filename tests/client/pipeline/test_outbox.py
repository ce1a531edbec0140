"""The order in which calls are sent, above all after a write that was given up and may still arrive."""

from __future__ import annotations

import random
from collections import deque
from dataclasses import replace
from typing import Any, cast

import pytest

from raftkv.client.pipeline.calls import ENDED, GET, IN_FLIGHT, Call
from raftkv.client.pipeline.connection import Connection
from raftkv.client.pipeline.outbox import Outbox
from raftkv.protocol.operations import Code, Status, encode_operations
from raftkv.raft.types import EntryKind
from raftkv.wire.raft_pb2 import ClientRequest
from tests.client.pipeline.together import LONG
from tests.support.machines import record_of
from tests.support.state_driver import SETTINGS, Driver

MANY = 400
"""As many as do not wait for the answer to the message before them."""


# ---- what goes out and what has to wait ------------------------------------------------------------------------------


class Wire:
    """What a connection's stream carries, in order."""

    def __init__(self) -> None:
        self.requests: deque[ClientRequest] = deque()

    def send(self, data: bytes) -> None:
        self.requests.append(ClientRequest.FromString(data))


class Play:
    """An outbox with its session, and the state machine at the other end of the wire."""

    def __init__(self) -> None:
        self.driver = Driver(replace(SETTINGS, max_unanswered=1000))
        self.outbox = Outbox()
        self.outbox.begin_session(self.driver.open_session())
        self.lost: list[Wire] = []
        """What may still arrive of streams that have been left."""
        self.calls: list[Call] = []
        self.connect()

    def connect(self) -> None:
        self.wire = Wire()
        self.connection = Connection(cast(Any, None))
        self.connection.stream = cast(Any, self.wire)

    def submit(self, count: int = 1) -> list[Call]:
        calls = [Call(Code.SET, b"%04d" % (len(self.calls) + i), b"", b"", LONG) for i in range(count)]
        self.calls += calls
        self.outbox.writes.extend(calls)
        return calls

    def send(self) -> list[Call]:
        """Those of the next message; empty if nothing may be sent."""
        if not self.outbox.has_something_for(self.connection):
            return []
        message = self.outbox.take_writes(self.connection)
        if message is None:
            return []
        batch = encode_operations(message.calls, self.outbox.session, message.mark)
        self.connection.send(message, ClientRequest(batch=batch))
        return message.calls

    def lose(self) -> None:
        """The stream is left, and another one opened, as `Pipeline._drop_connection` does it."""
        live = [call for call in self.connection.calls() if call.state is not ENDED]
        for call in live:
            call.in_doubt = True
        self.outbox.send_again(live)
        self.lost.append(self.wire)
        self.connect()

    def give_up(self, call: Call) -> None:
        """As `Pipeline._give_up`."""
        self.connection.is_full = False
        call.in_doubt = call.in_doubt or call.state is IN_FLIGHT
        self.outbox.give_up(call)

    def arrive(self, wire: Wire) -> None:
        """The next message on it; the answer is lost where its stream is."""
        request = wire.requests.popleft()
        results = self.driver.apply(EntryKind.BATCH, request.batch)
        message = self.connection.answered(request.id) if wire is self.wire else None
        for call, result in zip(message.calls if message is not None else (), results, strict=message is not None):
            if call.state is not ENDED:
                assert result.status is Status.DONE
                call.state = ENDED

    def applied(self) -> list[bytes]:
        """The keys in the order in which they were written, each once."""
        records = [(record_of(self.driver.machine, key), key) for key in self.driver.machine.all_keys()]
        assert all(record is not None and record.version == 1 for record, _ in records), "a write was applied twice"
        return [key for _, key in sorted((record.mod_revision, key) for record, key in records if record is not None)]


def test_lost_writes_are_sent_again_at_once_if_none_was_given_up() -> None:
    play = Play()
    calls = play.submit(5)
    assert play.send() == calls
    play.lose()
    calls += play.submit(5)
    assert play.send() == calls


def held_back() -> tuple[Play, Call, list[Call]]:
    """A write that was given up, after its stream was lost: what is before it is under way, what is behind it waits."""
    play = Play()
    first, old, third = play.submit(3)
    play.send()
    play.give_up(old)
    play.lose()
    new = play.submit(MANY)
    assert play.send() == [first]
    assert play.send() == []
    return play, first, [third, *new]


def test_writes_after_one_that_was_given_up_wait_for_those_before_it() -> None:
    play, first, behind = held_back()
    play.arrive(play.wire)
    assert play.send() == behind
    play.arrive(play.wire)
    play.arrive(play.lost[0])
    assert play.applied() == [call.key for call in (first, *behind)]


def test_each_write_that_was_given_up_delays_those_after_it() -> None:
    play = Play()
    calls = play.submit(6)
    play.send()
    play.lose()
    calls += play.submit(MANY)
    play.give_up(calls[1])  # it waits to be sent again
    play.give_up(calls[3])
    for call in (calls[0], calls[2]):
        assert play.send() == [call]
        assert play.send() == []
        play.arrive(play.wire)
    assert play.send() == calls[4:]


def test_writes_are_sent_when_those_before_a_given_up_one_are_given_up_too() -> None:
    play, first, behind = held_back()
    play.give_up(first)
    assert play.send() == behind


def test_nothing_waits_for_a_write_given_up_on_the_same_stream_or_below_the_mark() -> None:
    play = Play()
    calls = play.submit(2)
    play.send()
    play.give_up(calls[1])
    new = play.submit(MANY)
    assert play.send() == new, "it can not overtake what comes after it on its stream"
    play.give_up(calls[0])
    play.lose()
    assert play.send() == new, "the mark is above both"


def test_write_given_up_on_one_stream_counts_on_later_ones() -> None:
    play = Play()
    first, old, third = play.submit(3)
    play.send()
    play.give_up(old)
    new = play.submit(MANY)
    for _ in range(3):
        play.lose()
        assert play.send() == [first]
        assert play.send() == []
    play.arrive(play.wire)
    assert play.send() == [third, *new]


def test_write_given_up_in_an_expired_session_delays_nothing_in_the_next() -> None:
    play = Play()
    first, old, *_ = play.submit(3)
    play.send()
    play.give_up(old)
    play.lose()
    play.outbox.begin_session(play.driver.open_session())
    new = play.submit(3)
    assert play.send() == new, "the others are lost with their session"
    assert first.state is ENDED


@pytest.mark.parametrize("seed", range(300))
def test_random_losses_and_late_arrivals_keep_the_order_of_writes(seed: int) -> None:
    rng = random.Random(seed)
    play = Play()
    for _ in range(120):
        match rng.choice(["submit", "send", "send", "arrive", "arrive", "give up", "lose", "late", "late"]):
            case "submit":
                play.submit(rng.randint(1, 4))
            case "send":
                play.outbox.max_calls = rng.randint(1, 6)
                play.send()
            case "arrive" if play.wire.requests:
                play.arrive(play.wire)
            case "give up" if live := [call for call in play.calls if call.state is not ENDED]:
                play.give_up(rng.choice(live))
            case "lose" if rng.random() < 0.5:
                play.lose()
            case "late" if late := [wire for wire in play.lost if wire.requests]:
                play.arrive(rng.choice(late))
    while play.send() or play.wire.requests:  # and nothing waits for ever
        play.arrive(play.wire)
    assert all(call.state is ENDED for call in play.calls), f"replay: seed {seed}"
    for wire in play.lost:
        while wire.requests:
            play.arrive(wire)
    assert play.applied() == sorted(play.applied()), f"replay: seed {seed}"


def test_repeated_reads_keep_the_order_of_their_deadlines() -> None:
    """Those of several messages, whichever comes back first: the queue's first is the one whose time ends next."""
    outbox = Outbox()
    reads = [Call(GET, b"%d" % i, b"", b"", float(i)) for i in range(8)]
    outbox.reads.extend(reads[6:])
    for again in (reads[2:4], reads[:2], reads[4:6]):
        outbox.send_again(again)
    assert [*outbox.reads] == reads
    assert next(iter(outbox.oldest_calls())) is reads[0]
