"""The client's session against a state machine, without sockets, threads or a clock."""

import copy
import itertools
import random
from collections import deque
from contextlib import suppress
from dataclasses import replace

import pytest

from raftkv import NotApplied, OutcomeUnknown
from raftkv.client.pipeline.calls import CALL, CANCELLED, GET, KEYS, PENDING, LoneCall, PendingCall
from raftkv.client.pipeline.session import MAX_BYTES, MAX_METHODS, MIN_BYTES, ClientSession
from raftkv.common.protocol import errors
from raftkv.common.protocol.operations import MISSING, OUTDATED, Code, Result, Status, decode_batch
from raftkv.common.rpc import StatusCode
from raftkv.core.raft.types import EntryKind
from raftkv.server.api.native.replies import reply_with_results
from raftkv.wire.raft_pb2 import ClientReply, ClientRequest
from tests.support.interrupts import Interrupted, at_line, interrupt
from tests.support.long_tests import quick_test
from tests.support.machines import record_of
from tests.support.state_driver import SETTINGS, Driver

pytestmark = quick_test

TIMEOUT = 10.0
FAULTS = ["abandon", "cancel", "lose", "refuse", "late", "late", "expire", "pause"]


class Network:
    """Stands between a session and a state machine. The test decides which requests arrive, and when."""

    def __init__(self, max_unanswered=1000):
        self.server = Driver(replace(SETTINGS, max_unanswered=max_unanswered, max_sessions=1000))
        self.now = self.paused = 0.0
        self.session = ClientSession(TIMEOUT, self.wall_clock)
        self.name, self.inherited, self.is_dead = b"", 0, False
        self.sessions = set()
        """Those in which the client has written."""
        self.calls, self.stream, self.old_streams = [], deque(), []
        self.session.connect("leader")
        self.submit()
        self.settle()

    def wall_clock(self):
        return self.now + self.paused

    def copy(self, name, is_dead=True):
        """Return a copy of the process. Unless it is the original, its connection is dead, but looks alive."""
        shared = {id(each): each for each in (self.server, self.old_streams, PENDING, CANCELLED)}
        twin = copy.deepcopy(self, shared)
        twin.name, twin.inherited, twin.is_dead = name, len(self.calls), is_dead
        if is_dead:
            twin.stream.clear()
        return twin

    def new_call(self, code=Code.SET, value=b""):
        return PendingCall(code, b"%s%04d" % (self.name, len(self.calls)), value, b"", self.now + TIMEOUT)

    def submit(self, count=1, code=Code.SET, value=b""):
        """The keys are in the order of the calls."""
        for _ in range(count):
            self.calls.append(self.new_call(code, value))
            self.session.submit(self.calls[-1])
        return self.calls[-count:]

    def send(self):
        """Let a moment pass, and return the writes of the requests that are sent then."""
        self.now += 0.03
        if self.session.is_drained:
            self.reconnect()
        requests = [ClientRequest.FromString(data) for data in iter(lambda: self.session.next_request(self.now), None)]
        self.stream += requests
        batches = [decode_batch(request.batch) for request in requests if request.batch]
        self.sessions.update(batch.session for batch in batches if batch.session)
        return [self.calls[int(write.key[-4:])] for batch in batches for write in batch.operations if write.key]

    def send_writes(self):
        """Like `send`, but a change of session, if there is one, succeeds first."""
        while not (writes := self.send()) and self.stream:
            self.respond()
        return writes

    def exchange(self, is_plain):
        """Try a lone write. Unless its plain response arrives, it becomes an ordinary one."""
        call = self.new_call()
        if self.session.is_idle() and (data := self.session.begin_exchange(lone := call.as_lone(), self.now)):
            self.calls.append(call)
            self.stream.append(ClientRequest.FromString(data))
            reply = self.apply(self.stream.popleft()) if is_plain and not self.is_dead else ClientReply()
            if self.session.end_exchange(lone, reply.SerializeToString(), self.now) is PENDING:
                self.session.adopt_exchange()
                self.session.receive(reply, self.now)

    def apply(self, request):
        if request.call:  # a probe
            return ClientReply(id=request.id, results=[{}])
        results = self.server.apply(EntryKind.BATCH, request.batch)
        return reply_with_results(request.id, {}, is_forwarded=False, has_numbers=False, results=results)

    def respond(self):
        if self.is_dead:
            self.reconnect()
        else:
            self.session.receive(self.apply(self.stream.popleft()), self.now)

    def reply(self, **fields):
        self.session.receive(ClientReply(id=self.stream.popleft().id, **fields), self.now)

    def refuse(self, code="FAILED_PRECONDITION", details=""):
        """Like a server, refuse the writes behind the request too."""
        while self.stream and not self.is_dead:
            self.reply(code=StatusCode[code].value[0], details=details)

    def reconnect(self, was_refused=False):
        self.session.disconnect(was_refused)
        if not self.is_dead:
            self.old_streams.append(self.stream)
        self.stream, self.is_dead = deque(), False
        self.session.connect("leader")

    def abandon(self, call):
        self.session.fail(call, "CANCELLED", "abandoned")

    def expire(self):
        self.server.time_ms += 1_000_000
        self.server.text("DEL nothing")

    def settle(self):
        for _ in range(1000):
            self.send()
            if self.stream:
                self.respond()
            elif self.session.awaits_response():  # to a request that the original has sent
                self.reconnect()
            else:
                return
        pytest.fail("the session never stops sending")

    def check(self, note=""):
        """Deliver everything, the requests of old streams last. Then check the outcomes against the state."""
        self.settle()
        for stream in self.old_streams:
            while stream:
                self.apply(stream.popleft())
        calls = self.calls[self.inherited :]  # each copy may apply the writes that it has inherited
        records = [record_of(self.server.machine, call.key) for call in calls]
        revisions = [record.mod_revision for record in records if record]
        assert revisions == sorted(revisions), f"writes are out of order {note}"
        for call, record in zip(calls, records, strict=True):
            assert record is None or record.version == 1, f"{call.key} was applied twice {note}"
            if not isinstance(call.outcome, OutcomeUnknown):
                assert call.outcome is not PENDING, f"{call.key} never ends {note}"
                assert (call.outcome is None) == (record is not None), f"{call.key}: {call.outcome!r} {note}"
        assert sorted(call.key for call in self.session.finished) == sorted(call.key for call in self.calls), note

    def random_step(self, step, rng, cuts=None):
        """`cuts` is the argument of `stream_was_cut`, if a proxy ends the streams."""
        live = [*self.session.calls()]
        if step == "submit":
            self.submit(rng.randint(1, 4), value=bytes(rng.choice([0, 0, MIN_BYTES // 2])))
        elif step == "exchange":
            if not self.is_dead:
                self.settle()
            self.exchange(is_plain=rng.random() < 0.5)
        elif step == "send":
            self.send()
        elif step == "respond" and self.stream:
            self.respond()
        elif step == "abandon" and live:
            self.abandon(rng.choice(live))
        elif step == "cancel" and live:
            rng.choice(live).withdraw()
        elif step == "lose":
            if cuts is not None:
                self.session.stream_was_cut(cuts)
            self.reconnect()
        elif step == "refuse":
            self.refuse(rng.choice(["FAILED_PRECONDITION", "RESOURCE_EXHAUSTED"]))
        elif step == "late" and (late := [stream for stream in self.old_streams if stream]):
            self.apply(rng.choice(late).popleft())
        elif step == "expire" and rng.random() < 0.3:
            self.expire()
        elif step == "pause":
            self.paused += 60


@pytest.fixture
def net():
    return Network()


@pytest.mark.parametrize("seed", range(200))
def test_random_faults_keep_writes_in_order_applied_once_and_truthfully_reported(seed):
    rng = random.Random(seed)
    net = Network(rng.choice([4, 1000]))
    steps = ["submit", "send", "respond"] * 4 + FAULTS + ["exchange"] * (seed % 3)
    cuts = None if seed < 150 else "413" if seed % 2 else ""
    for step in rng.choices(steps, k=150):
        net.random_step(step, rng, cuts)
    net.submit()
    note = f"(replay: pytest {__file__} -k 'random and {seed}')"
    net.check(note)
    assert net.sessions & net.server.machine._sessions.keys() == {net.session.id}, f"a session is left open {note}"


@pytest.mark.parametrize("id", [127, 128, 16383, 16384, 1 << 40])
@pytest.mark.parametrize("size", [0, 1, 126, 127, 128, 129, 16383, 16384])
def test_exchange_encodes_as_protobuf_does_and_takes_only_its_own_response(net, id, size):
    data, session = random.Random(size).randbytes(size), net.session
    session._stream.last_id = id - 1
    lone = LoneCall(GET, data, b"", b"", net.now + TIMEOUT, PendingCall, [])
    assert session.begin_exchange(lone, net.now) == ClientRequest(id=id, get=[data]).SerializeToString()
    own, foreign = (ClientReply(id=each, found=b"\1", values=[data]).SerializeToString() for each in (id, id + 1))
    for other in foreign, own[:-1], own + ClientReply(values=[b""]).SerializeToString(), b"":
        assert session.end_exchange(lone, other, net.now) is PENDING
    assert session.end_exchange(lone, own, net.now) == data


def test_write_for_a_lost_hold_takes_no_exchange(net):
    call = PendingCall(Code.SET, b"key", b"", b"", net.now + TIMEOUT)
    call.is_invalid = lambda: True
    assert net.session.begin_exchange(call.as_lone(), net.now) is None
    assert call.withdraw()


def test_lone_write_is_not_sent_again_after_its_hold_is_lost(net):
    is_lost = False
    lone = LoneCall(Code.SET, b"0000", b"", b"", net.now + TIMEOUT, PendingCall, [], lambda: is_lost)
    assert net.session.begin_exchange(lone, net.now)
    net.session.adopt_exchange()
    is_lost = True
    net.reconnect()
    assert net.send() == []
    with pytest.raises(OutcomeUnknown, match="lost"):
        lone.as_pending().result()


@pytest.mark.parametrize(
    "obstacle",
    ["cancelled", "late", "draining", "silence", "pause", "no session", "old session", "no history", "version"],
)
def test_write_that_has_to_wait_or_fail_takes_no_exchange(net, obstacle):
    session, now = net.session, net.now + (60 if obstacle == "silence" else 0)
    net.paused = 60 if obstacle == "pause" else 0
    session.etcd_api_enabled, session.state_version = obstacle != "no history", 0 if obstacle == "version" else 8
    call = PendingCall(Code.SET_WITH_TTL, b"key", b"", b"", now if obstacle == "late" else now + TIMEOUT)
    if obstacle == "cancelled":
        call.withdraw()
    elif obstacle == "draining":
        session.drain()
    elif obstacle == "no session":
        session.id = 0
    elif obstacle == "old session":
        net.reconnect()
    assert session.begin_exchange(call.as_lone(), now) is None
    assert call.withdraw()


@pytest.mark.parametrize("is_plain", [True, False])
def test_interrupt_of_an_exchange_skips_no_number_and_uses_none_twice(is_plain):
    for line in itertools.count(1):
        net, is_complete = Network(), False
        session, lone = net.session, PendingCall(Code.SET, b"0001", b"", b"", net.now + TIMEOUT)
        net.calls.append(lone)
        with suppress(Interrupted), at_line(line, interrupt):
            request = session.begin_exchange(fields := lone.as_lone(), net.now)
            reply = net.apply(ClientRequest.FromString(request)).SerializeToString()
            session.end_exchange(fields, reply, net.now) if is_plain else session.adopt_exchange()
            is_complete = True
        if session.exchange is not None:
            session.adopt_exchange()
        assert session._next_sequence == (3 if lone.sequence or lone.outcome is None else 2), line
        session.repair([])
        session.connect("leader")
        [later] = net.submit()
        net.settle()
        first, second = (record_of(net.server.machine, call.key) for call in (lone, later))
        assert second.version == 1, line
        assert first is None or (first.version, lone.outcome) == (1, None), line
        if is_complete:
            break


# ---- retries and outcomes --------------------------------------------------------------------------------------------


def test_lost_writes_are_sent_again_before_new_ones_and_applied_once(net):
    calls = net.submit(5)
    assert net.send() == calls
    net.apply(net.stream[0])
    net.submit(5)
    net.reconnect()
    assert net.send() == calls
    net.check()


@pytest.mark.parametrize(
    ("attempts", "kind"),
    [
        ([], NotApplied),
        (["refused", "refused"], NotApplied),
        (["stream refused"], OutcomeUnknown),  # it had been accepted before
        (["refused", "stream refused"], NotApplied),
        (["lost"], OutcomeUnknown),
        (["lost", "refused"], OutcomeUnknown),
        (["lost", "stream refused"], OutcomeUnknown),
        (["unavailable"], OutcomeUnknown),
        (["refused", "in flight"], OutcomeUnknown),
    ],
)
def test_write_is_not_applied_only_if_every_attempt_was_refused(net, attempts, kind):
    [call] = net.submit()
    for attempt in attempts:
        if attempt == "stream refused":
            net.send()
        else:
            assert net.send_writes() == [call]
        if attempt in ("refused", "unavailable"):
            net.refuse("UNAVAILABLE" if attempt == "unavailable" else "FAILED_PRECONDITION")
        elif attempt != "in flight":
            net.reconnect(was_refused=attempt == "stream refused")
    net.abandon(call)
    assert type(call.outcome) is kind


def test_method_on_a_refused_stream_had_no_effect(net):
    net.session.etcd_api_enabled = True
    net.reconnect()
    [call] = net.submit(code=CALL)
    net.send()
    net.reconnect(was_refused=True)
    assert (call.was_sent, call.in_doubt) == (True, 0)


def test_no_write_follows_a_refused_one_on_its_stream(net):
    net.submit()
    net.send()
    net.refuse("RESOURCE_EXHAUSTED")
    assert net.session.next_request(net.now + TIMEOUT) is None
    assert net.session.is_drained


def test_only_writes_that_had_no_effect_continue_in_a_new_session(net):
    net.submit(3, value=bytes(MIN_BYTES // 3 - 4))
    net.send()
    net.respond()
    lost = net.submit(5, value=bytes(MIN_BYTES // 3 - 4))  # more than the first request of a stream takes
    assert net.send() == lost
    net.apply(net.stream[0])
    net.reconnect()
    net.expire()
    new = net.submit(2)
    net.check()
    assert [type(call.outcome) for call in lost] == [OutcomeUnknown] * 5
    assert [call.outcome for call in new] == [None] * 2


def test_write_refused_for_changed_rights_is_not_repeated_after_a_later_one(net):
    first, _ = net.submit(2)
    net.send()
    refusal = Result(Status.FAILED, errors.OLD_AUTH_REVISION.number)
    net.server.machine._sessions[net.session.id].results[first.sequence] = refusal
    net.reconnect()
    net.check()
    assert (type(first.outcome), first.outcome.code) == (NotApplied, "ABORTED")


@pytest.mark.parametrize(("bytes_per_s", "least", "most"), [(1e9, 8 * MAX_BYTES, 16 * MAX_BYTES), (1e5, 0, MAX_BYTES)])
def test_bytes_in_flight_follow_the_rate_of_the_link(net, bytes_per_s, least, most):
    net.submit(800, value=bytes(60_000))
    in_flight = []
    for _ in range(12):
        net.send()
        in_flight.append(sum(len(request.batch) for request in net.stream))
        while net.stream:
            net.now += len(net.stream[0].batch) / bytes_per_s
            net.respond()
    assert least <= max(in_flight) <= most


def test_no_write_follows_a_request_that_may_exceed_the_servers_span():
    net = Network(max_unanswered=4)
    calls = net.submit(6)
    net.send()
    for call in calls[:4]:
        net.abandon(call)
    net.submit()
    assert net.send() == []
    net.check()


def test_cancelled_call_is_never_sent_and_takes_no_number(net):
    first, second = net.submit(2)
    assert first.withdraw()
    assert net.send() == [second]
    assert (first.outcome, second.sequence, second.withdraw()) == (CANCELLED, 2, False)


def test_each_call_is_late_at_its_own_deadline(net):
    net.submit()
    net.session.submit(short := PendingCall(GET, b"key", b"", b"", net.now + 1))
    assert net.session.next_deadline == short.deadline
    assert net.session.late_calls(net.now + 0.9) == []
    assert net.session.late_calls(net.now + 1) == [short]
    assert net.session.next_deadline == net.now + TIMEOUT


# ---- abandoned writes ------------------------------------------------------------------------------------------------


def test_each_abandoned_write_delays_later_ones_until_earlier_ones_have_ended(net):
    calls = net.submit(6)
    net.send()
    net.abandon(calls[1])  # in flight
    net.reconnect()
    net.abandon(calls[3])  # it waits to be sent again
    calls += net.submit(2)
    for call in (calls[0], calls[2]):
        net.reconnect()
        assert net.send() == [call]
        assert net.send() == []
        net.respond()
    assert net.send() == calls[4:6]
    net.check()


def test_nothing_waits_for_a_write_abandoned_on_the_same_stream_or_before_all_others(net):
    net.submit(20)
    net.settle()
    first, second = net.submit(2)
    net.send()
    net.abandon(second)
    new = net.submit(3)
    assert net.send() == new
    net.abandon(first)
    net.reconnect()
    assert net.send() == new


# ---- copies of a process ---------------------------------------------------------------------------------------------


def sent_codes(net):
    return [decode_batch(each.batch).operations[0].code if each.batch else "probe" for each in net.stream]


@pytest.mark.parametrize("seed", range(200))
def test_copies_of_a_process_lose_no_write_under_random_faults(seed):
    rng = random.Random(seed)
    net = Network(rng.choice([4, 1000]))
    steps = ["submit", "send", "respond"] * 4 + ["exchange", *FAULTS]
    for step in rng.choices(steps, k=rng.randrange(40)):
        net.random_step(step, rng)
    unread = [net.apply(net.stream.popleft()) for _ in range(rng.randint(0, len(net.stream)))]
    original = net.copy(b"original", is_dead=False)
    copies = [net.copy(name) for name in (b"a", b"b")]
    for each in copies:
        if rng.random() < 0.5:
            each.paused += 6
        else:
            each.now += 6
            each.paused -= 6
    for each in original, *copies:
        for reply in unread:
            each.session.receive(reply, each.now)
    for step in rng.choices(steps, k=150):
        rng.choice([original, *copies]).random_step(step, rng)
    for each in original, *copies:
        each.settle()
    for each in original, *copies:
        each.check(f"(replay: pytest {__file__} -k 'copies and {seed}')")


@pytest.mark.parametrize("clock", ["now", "paused"])
def test_copies_whose_connections_look_alive_have_no_write_in_doubt(net, clock):
    for each in [net.copy(name) for name in (b"a", b"b", b"c")]:
        setattr(each, clock, getattr(each, clock) + 6)
        [call] = each.submit()
        each.send()
        assert sent_codes(each) == ["probe"]
        each.check()
        assert call.outcome is None


def test_response_from_before_a_pause_does_not_confirm_the_connection(net):
    net.submit()
    net.send()
    net.paused += 6
    net.respond()
    net.submit()
    net.send()
    assert sent_codes(net) == ["probe"]


@pytest.mark.parametrize("pause", [0, 6])
def test_write_after_many_lone_reads_needs_a_probe_only_after_a_pause(net, pause):
    for number in range(1000):
        net.now += 0.01
        lone = net.new_call(GET).as_lone()
        assert net.session.begin_exchange(lone, net.now)
        net.paused = pause if number == 999 else 0
        reply = ClientReply(id=lone.request_id, found=bytes([MISSING]))
        assert net.session.end_exchange(lone, reply.SerializeToString(), net.now) is None
    net.submit()
    net.send()
    assert sent_codes(net) == ["probe" if pause else Code.SET]


def test_connection_that_outlives_a_pause_keeps_its_session_even_if_the_probe_is_slow(net):
    net.paused += 6
    calls = net.submit()
    for _ in range(8):
        assert net.send() == []
        net.now += 1
    net.respond()
    assert net.send() == calls
    assert len(net.sessions) == 1


def test_new_writes_wait_for_those_in_doubt_and_then_use_a_new_session(net):
    old = net.submit(2)
    net.send()
    net.reconnect()
    new = net.submit(2)
    assert net.send() == old
    assert net.send() == []
    net.respond()
    net.send()
    assert sent_codes(net) == [Code.CLOSE_SESSION, Code.OPEN_SESSION]
    assert net.send_writes() == new
    net.check()


def test_first_write_of_a_session_waits_until_the_former_one_is_closed(net):
    [abandoned] = net.submit()
    net.send()
    net.abandon(abandoned)
    net.reconnect()
    net.submit()
    net.send()
    closing = net.stream.popleft()
    net.respond()
    assert net.send() == []
    net.session.receive(ClientReply(id=closing.id, code=StatusCode.UNAVAILABLE.value[0]), net.now)
    net.check()
    assert record_of(net.server.machine, abandoned.key) is None
    assert net.server.machine.session_count == 1


def test_abandoned_write_is_stopped_even_if_the_original_has_used_the_number_of_the_closing(net):
    [abandoned] = net.submit()
    net.send()
    net.abandon(abandoned)
    late, twin = net.stream.popleft(), net.copy(b"copy")
    record = net.server.machine._sessions[net.session.id]
    record.results[net.session._next_sequence] = Result(Status.DONE)
    twin.reconnect()
    twin.submit()
    twin.check()
    net.apply(late)
    assert record_of(net.server.machine, abandoned.key) is None


def test_failovers_leave_one_session_and_reads_change_none(net):
    for _ in range(5):
        net.reconnect()
        net.submit()
        net.settle()
    assert (len(net.sessions), net.server.machine.session_count) == (6, 1)
    net.reconnect()
    net.submit(code=GET)
    net.send()
    assert [bool(request.batch) for request in net.stream] == [False]


def test_client_that_ends_after_a_failover_opens_no_session(net):
    net.reconnect()
    net.session.submit(PendingCall(Code.CLOSE_SESSION, b"", b"", b"", net.now + TIMEOUT))
    net.settle()
    assert (len(net.sessions), net.server.machine.session_count) == (1, 0)


def test_session_of_a_former_cluster_is_not_closed_in_a_restored_one(net):
    net.reconnect()
    net.submit()
    net.send()
    net.reconnect()
    net.session.forget_cluster()
    net.send()
    assert sent_codes(net) == [Code.OPEN_SESSION]


def test_interrupt_at_any_line_of_a_change_of_session_loses_no_write():
    for line in itertools.count(1):
        net, is_complete = Network(), False
        net.submit(2)
        net.send()
        net.abandon(net.calls[-1])
        net.reconnect()
        new = net.submit(2)
        with suppress(Interrupted), at_line(line, interrupt):
            while data := net.session.next_request(net.now):
                net.session.receive(net.apply(ClientRequest.FromString(data)), net.now)
            is_complete = True
        net.session.repair([])
        net.session.connect("leader")
        net.session.finished = [*dict.fromkeys(net.session.finished)]
        net.check(f"(line {line})")
        assert [call.outcome for call in new] == [None, None], line
        if is_complete:
            break


# ---- requests --------------------------------------------------------------------------------------------------------


def test_only_reads_of_single_keys_share_a_request(net):
    for code in (GET, GET, KEYS, GET):
        net.submit(code=code)
    net.send()
    net.send()
    assert [(len(request.get), request.HasField("keys")) for request in net.stream] == [(2, False), (0, True)]


def test_methods_beyond_the_limit_wait_for_responses_and_writes_do_not(net):
    net.session.etcd_api_enabled = True
    net.submit(MAX_METHODS + 2, CALL)
    writes = net.submit()
    assert net.send() == writes
    assert len(net.stream) == MAX_METHODS + 1
    net.reply(results=[{}])
    net.send()
    assert len(net.stream) == MAX_METHODS + 1


def test_writes_keep_their_order_while_the_etcd_api_is_not_enabled(net):
    before, held = net.submit(), net.submit(code=Code.PUT) + net.submit()
    assert net.send() == before
    assert net.session.awaits_etcd_api()
    net.session.etcd_api_enabled = True
    net.respond()
    assert net.send() == held


def test_batch_with_too_many_operations_does_not_limit_the_bytes(net):
    net.submit(8)
    net.send()
    net.reply(code=StatusCode.INVALID_ARGUMENT.value[0], number=3)
    net.settle()
    calls = net.submit(4, value=bytes(100))
    assert net.send() == calls[:3]
    net.check()


def test_leader_that_does_not_know_an_operation_is_refused_with_advice(net):
    [call] = net.submit(code=Code.INCREMENT, value=b"1")
    net.send()
    net.refuse("INVALID_ARGUMENT", "the code of operation 1 of the batch is unknown")
    assert (type(call.outcome), call.outcome.code) == (NotApplied, "FAILED_PRECONDITION")
    assert OUTDATED in str(call.outcome)


@pytest.mark.parametrize(("bytes_per_s", "round_trip_s"), [(32_000, 0.1), (125_000, 1.0), (1e9, 2.0)])
def test_requests_grow_to_what_the_link_carries_well_within_the_timeout(net, bytes_per_s, round_trip_s):
    net.submit(1500, value=bytes(4000))
    sizes = []
    while net.send() or net.stream:
        sizes.append(len(net.stream[0].batch))
        net.now += round_trip_s + sizes[-1] / bytes_per_s
        assert net.session.waited(net.now) < TIMEOUT * 0.6, "a link that makes progress does not look stalled"
        net.respond()
    assert max(sizes) > min(bytes_per_s, MAX_BYTES * 0.9)


def test_quota_waits_for_a_new_cluster_to_record_its_version():
    network = Network()
    network.session.etcd_api_enabled = True
    [call] = network.submit(code=Code.SET_QUOTA)
    assert (network.session.next_request(network.now), call.outcome) == (None, PENDING)
    network.session.state_version = 9
    assert network.session.next_request(network.now)


def test_call_that_has_waited_for_a_leader_still_waits_for_its_version(net):
    """As when a cluster starts on old data, or on a snapshot of etcd."""
    net.session.etcd_api_enabled = True
    [call] = net.submit(code=Code.SET_WITH_TTL)
    net.now += 3
    net.reconnect()
    assert (net.send_writes(), call.outcome) == ([], PENDING)
    net.session.state_version = 10
    assert net.send_writes() == [call]


def test_missing_version_is_also_blamed_on_a_member_that_is_down(net):
    """As when a new cluster loses its first leader before that has recorded the version."""
    net.session.etcd_api_enabled = True
    [call] = net.submit(code=Code.SET_IF_ABSENT_WITH_TTL)
    assert (net.send(), call.outcome) == ([], PENDING), "it waits for a newer status"
    net.now += 1.5
    assert net.send() == []
    assert "upgrade it, or start it" in str(call.outcome)
