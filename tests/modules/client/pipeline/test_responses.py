"""A write is applied at most once, and its error says whether it may have been applied."""

import ctypes
import random
import threading
from concurrent.futures import ThreadPoolExecutor

import grpc
import pytest

from raftkv.client.client import Client, Error, NotApplied, OutcomeUnknown
from raftkv.client.pipeline.responses import refusals
from raftkv.common.protocol.operations import DENIED, OUTDATED, Code
from raftkv.wire.raft_pb2 import ClientReply, ClientRequest
from tests.modules.client.pipeline.together import script
from tests.modules.client.timeouts import timeout_of
from tests.support import long_tests
from tests.support.fake_cluster import (
    FakeCluster,
    FakeMember,
    FakeStream,
    Step,
    doubtful,
    hang,
    hang_undone,
    lose_reply,
    lose_request,
    refuse,
    respond,
    then,
    wait_for,
)
from tests.support.long_tests import slow_test, slow_variants
from tests.support.machines import record_of
from tests.support.processes import free_addresses, wait_until
from tests.support.state_driver import SETTINGS, Driver
from tests.support.ways import UNLIKE, Futures, Tasks

CHANGE_OF_SESSION = respond, respond


def writes(cluster: FakeCluster) -> list[tuple[int, int, int]]:
    """Session, sequence number and mark of each write that arrived at a leader, openings and closings left out."""
    return [
        (batch.session, operation.sequence, batch.lowest_pending)
        for batch in (arrived.batch for arrived in cluster.arrived)
        for operation in batch.operations
        if operation.code not in (Code.OPEN_SESSION, Code.CLOSE_SESSION)
    ]


def codes(cluster: FakeCluster) -> list[Code]:
    return [operation.code for arrived in cluster.arrived for operation in arrived.batch.operations]


def version(cluster: FakeCluster, key: bytes = b"key") -> int:
    """How often the key was written."""
    record = record_of(cluster.machine, key)
    return record.version if record else 0


# ---- retries ---------------------------------------------------------------------------------------------------------


def test_write_is_applied_once_after_a_lost_response_and_a_new_leader(cluster: FakeCluster, client: Client) -> None:
    client.set("key", "0")
    cluster.next_calls(lose_reply, then(lambda: cluster.elect(2), respond))
    client.set("key", "1")
    assert version(cluster) == 2
    first, retry = writes(cluster)[-2:]
    assert first == retry


@pytest.mark.parametrize("step", [lose_reply, lose_request, doubtful, hang, hang_undone])
@slow_variants
def test_write_is_applied_once_whatever_becomes_of_the_first_attempt(
    cluster: FakeCluster, client: Client, step: Step
) -> None:
    def first_attempt(member: FakeMember, request: ClientRequest, stream: FakeStream) -> ClientReply | None:
        reply = step(member, request, stream)
        if step in (hang, hang_undone):
            cluster.elect(2)
        return reply

    client.set("key", "0")
    cluster.next_calls(first_attempt)
    client.set("key", "1")
    assert version(cluster) == 2


def test_retry_returns_the_result_of_the_first_attempt(cluster: FakeCluster, client: Client) -> None:
    client.set("other", "")
    cluster.next_calls(lose_reply)
    assert client.set_if_absent("key", "1") is True
    cluster.next_calls(lose_reply)
    assert client.compare_and_set("key", "1", "2") is True
    cluster.next_calls(lose_reply)
    assert client.delete("key") is True


def test_write_follows_a_lost_response_to_the_opening_of_a_session(cluster: FakeCluster, client: Client) -> None:
    cluster.next_calls(lose_reply)
    client.set("key", "1")
    assert version(cluster) == 1


@pytest.mark.parametrize(
    ("way", "seed"),
    [*((Client, seed) for seed in range(5 if long_tests.LONG else 1)), (Futures, 5), (Tasks, 6), (Tasks, 7)],
)
@slow_variants
def test_random_faults_never_apply_a_write_twice(cluster: FakeCluster, seed: int, way: type[Client]) -> None:
    rng = random.Random(seed)
    faults = [respond, respond, lose_reply, lose_request, doubtful, refuse(grpc.StatusCode.RESOURCE_EXHAUSTED)]
    cluster.next_calls(*(rng.choice(faults) for _ in range(300)))
    with way(cluster.addresses, timeout=30) as client:

        def append_to_chain(key: bytes) -> None:
            """Each write needs the one before it: one missing or applied twice breaks the chain."""
            assert client.set_if_absent(key, "0")
            for i in range(10):
                assert client.compare_and_set(key, str(i), str(i + 1)), f"replay: seed {seed}"

        with ThreadPoolExecutor(4) as pool:
            list(pool.map(append_to_chain, [b"a", b"b", b"c", b"d"]))
    assert [version(cluster, key) for key in (b"a", b"b", b"c", b"d")] == [11] * 4


# ---- sequence numbers and the mark -----------------------------------------------------------------------------------


def test_writes_are_numbered_and_reads_are_not(cluster: FakeCluster, client: Client) -> None:
    for i in range(3):
        client.set("key", str(i))
        client.get("key")
    session = writes(cluster)[0][0]
    assert writes(cluster) == [(session, 1, 1), (session, 2, 2), (session, 3, 3)]
    assert codes(cluster).count(Code.OPEN_SESSION) == 1


def test_writes_carry_the_lowest_pending_number(cluster: FakeCluster, client: Client) -> None:
    client.set("key", "")
    release = threading.Event()
    has_arrived = script(cluster, wait_for(release))
    slow = threading.Thread(target=client.set, args=("slow", ""))
    slow.start()
    wait_until(has_arrived, "the slow write has arrived")
    for _ in range(3):
        client.set("key", "")
    assert [(sequence, mark) for _, sequence, mark in writes(cluster)[1:]] == [(3, 2), (4, 2), (5, 2)]
    release.set()
    slow.join()
    client.set("key", "")
    assert writes(cluster)[-1][1:] == (6, 6)


def test_write_that_was_given_up_no_longer_counts_as_pending(
    cluster: FakeCluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    # Else the stream may be left for the missing response just when the last write is on it, which then goes out twice.
    monkeypatch.setattr("raftkv.client.pipeline.supervisor.SLOW_S", 60.0)
    with Client(cluster.addresses, timeout=1) as client:
        with timeout_of(client):
            client.set("key", "0")
        cluster.next_calls(hang_undone)
        with pytest.raises(OutcomeUnknown):
            client.set("key", "1")
        with timeout_of(client):
            client.set("key", "2")
    assert [(sequence, mark) for _, sequence, mark in writes(cluster)] == [(1, 1), (3, 3)]


def test_late_copy_of_a_write_that_was_given_up_is_refused(cluster: FakeCluster, monkeypatch) -> None:
    monkeypatch.setattr("raftkv.client.pipeline.supervisor.SLOW_S", 60.0)  # else the later write may go out twice
    release, arrived = threading.Event(), threading.Event()
    with Client(cluster.addresses, timeout=1) as client:
        with timeout_of(client):
            client.set("key", "0")
        cluster.next_calls(then(arrived.set, wait_for(release)))
        with pytest.raises(OutcomeUnknown):
            client.set("key", "late")
        with timeout_of(client):
            client.set("key", "later")
        release.set()
        wait_until(lambda: len(writes(cluster)) == 3, "the copy that was on its way has arrived")
        with timeout_of(client):
            assert client.get("key") == b"later"
    assert version(cluster) == 2


def test_write_waits_while_the_session_is_full(way: type[Client]) -> None:
    """The session keeps four results (driving.py): while one call is stuck, the others can't go on for ever."""
    assert SETTINGS.max_unanswered == 4
    with FakeCluster(driver=Driver(SETTINGS)) as cluster, way(cluster.addresses, timeout=5) as client:
        client.set("key", "")
        release = threading.Event()
        has_arrived = script(cluster, wait_for(release))
        with ThreadPoolExecutor(2) as pool:
            slow = pool.submit(client.set, "slow", "")
            wait_until(has_arrived, "the slow write has arrived")
            others = pool.submit(lambda: [client.set_if_absent(f"other{i}", "") for i in range(8)])
            wait_until(lambda: len(writes(cluster)) > 4, "a write is refused")
            assert len(cluster.machine) == 4
            release.set()
            slow.result()
            others.result()
    assert len(cluster.machine) == 10


# ---- sessions --------------------------------------------------------------------------------------------------------


def test_first_writes_of_many_threads_open_one_session(cluster: FakeCluster, client: Client) -> None:
    with ThreadPoolExecutor(20) as pool:
        list(pool.map(lambda i: client.set(f"key{i}", ""), range(20)))
    assert codes(cluster).count(Code.OPEN_SESSION) == 1
    assert len({session for session, _, _ in writes(cluster)}) == 1


def test_reads_open_no_session(cluster: FakeCluster, way: type[Client]) -> None:
    with way(cluster.addresses) as client:
        client.get("key")
        client.keys()
        client.status()
    assert cluster.arrived == []


def test_close_ends_the_session(cluster: FakeCluster, way: type[Client], monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("raftkv.client.pipeline.driver.CLOSE_S", 10.0)
    with way(cluster.addresses) as client:
        client.set("key", "")
    assert codes(cluster)[-1] is Code.CLOSE_SESSION
    assert not cluster.machine.session_count


def test_write_after_the_session_expired_opens_a_new_one(cluster: FakeCluster, client: Client) -> None:
    client.set("key", "0")
    cluster.expire_sessions()
    client.set("key", "1")
    assert version(cluster) == 2
    assert len({session for session, _, _ in writes(cluster)}) == 2


def test_threads_whose_session_expired_open_one_new_session(cluster: FakeCluster, client: Client) -> None:
    client.set("key", "0")
    cluster.expire_sessions()
    opened = codes(cluster).count(Code.OPEN_SESSION)
    with ThreadPoolExecutor(4) as pool:
        list(pool.map(lambda i: client.set(f"key{i}", ""), range(4)))
    assert codes(cluster).count(Code.OPEN_SESSION) == opened + 1


@pytest.mark.parametrize("step", [lose_reply, lose_request, doubtful])
def test_outcome_is_unknown_if_the_session_expires_between_two_attempts(
    cluster: FakeCluster, client: Client, step: Step
) -> None:
    """The retry is not applied as a new write: the first attempt may have been applied."""
    client.set("key", "0")
    before = version(cluster)
    cluster.next_calls(step, then(cluster.expire_sessions, respond))
    with pytest.raises(OutcomeUnknown, match="the session has expired; the write may have been applied") as caught:
        client.set("key", "1")
    assert caught.value.code == "ABORTED"
    assert version(cluster) == before + (step is not lose_request)
    client.set("key", "2")  # and the client goes on, in a new session


@pytest.mark.parametrize(
    "steps",
    [
        [refuse(grpc.StatusCode.RESOURCE_EXHAUSTED)],
        [refuse(grpc.StatusCode.RESOURCE_EXHAUSTED), refuse(grpc.StatusCode.RESOURCE_EXHAUSTED)],
    ],
)
def test_write_is_repeated_if_the_session_expires_after_attempts_that_did_nothing(
    cluster: FakeCluster, client: Client, steps: list[Step]
) -> None:
    client.set("key", "0")
    cluster.next_calls(*steps, then(cluster.expire_sessions, respond))
    client.set("key", "1")
    assert version(cluster) == 2


@pytest.mark.usefixtures("early_last_attempt")
def test_write_fails_in_time_if_every_session_expires_at_once() -> None:
    with FakeCluster(driver=Driver(settings=None)) as cluster, Client(cluster.addresses, timeout=1) as client:
        with pytest.raises(NotApplied, match="; the write was not applied"):
            client.set("key", "0")
        assert len(cluster.arrived) < 50


# ---- definite or unknown ---------------------------------------------------------------------------------------------


@pytest.fixture
def early_last_attempt(monkeypatch: pytest.MonkeyPatch) -> None:
    """If its refusal came after the timeout, the outcome would be unknown."""
    monkeypatch.setattr("raftkv.client.pipeline.supervisor.SHORTEST_ATTEMPT_S", 0.8)


def failure_of_a_write(cluster: FakeCluster, *steps: Step, way: type[Client] = Client) -> Error:
    """The error of the second write of a client, whose attempts go as the steps say."""
    with way(cluster.addresses, timeout=1) as client:
        with timeout_of(client):
            client.set("key", "0")
        cluster.next_calls(*steps)
        with pytest.raises(Error) as caught:
            client.set("key", "1")
    return caught.value


@pytest.mark.parametrize("way", UNLIKE)
@pytest.mark.parametrize("step", [hang, hang_undone])
@slow_variants
def test_outcome_is_unknown_without_a_response_in_time(cluster: FakeCluster, way: type[Client], step: Step) -> None:
    error = failure_of_a_write(cluster, step, way=way)
    assert isinstance(error, OutcomeUnknown)
    assert error.code == "DEADLINE_EXCEEDED"
    assert str(error).endswith("(gave up after 1 s); the write may have been applied")


@pytest.mark.parametrize("code", ["UNAVAILABLE", "DEADLINE_EXCEEDED", "INTERNAL"])
@slow_variants
def test_write_is_retried_after_an_ambiguous_status_and_then_unknown(cluster: FakeCluster, code: str) -> None:
    error = failure_of_a_write(cluster, *[refuse(grpc.StatusCode[code])] * 100)
    assert isinstance(error, OutcomeUnknown)
    # On a busy machine the last attempt may be cut short by the end of the time.
    assert error.code in (code, "DEADLINE_EXCEEDED", "UNAVAILABLE")


@pytest.mark.usefixtures("early_last_attempt")
def test_write_refused_by_an_overloaded_server_is_definitely_not_applied(cluster: FakeCluster) -> None:
    error = failure_of_a_write(cluster, *[refuse(grpc.StatusCode.RESOURCE_EXHAUSTED, "too many calls")] * 100)
    assert isinstance(error, NotApplied)
    assert error.code in ("RESOURCE_EXHAUSTED", "UNAVAILABLE")


def test_outcome_is_unknown_if_a_proxy_ends_the_stream(cluster: FakeCluster) -> None:
    """A member that takes no stream says RESOURCE_EXHAUSTED, and that nothing has been done. gRPC makes the same status
    of what a proxy says (HTTP/2's ENHANCE_YOUR_CALM), and then nobody knows."""

    def lose_reply_to_a_proxy(member: FakeMember, request: ClientRequest, stream: FakeStream) -> ClientReply | None:
        respond(member, request, stream)
        stream.end(grpc.StatusCode.RESOURCE_EXHAUSTED, "RST_STREAM with error code 11")
        return None

    elsewhere = refuse(grpc.StatusCode.FAILED_PRECONDITION)
    error = failure_of_a_write(cluster, elsewhere, *CHANGE_OF_SESSION, lose_reply_to_a_proxy, *[elsewhere] * 100)
    assert version(cluster) == 2
    assert isinstance(error, OutcomeUnknown)


def end_stream(code: grpc.StatusCode, details: str) -> Step:
    """The request gets no response, and the stream this status."""

    def step(member: FakeMember, request: ClientRequest, stream: FakeStream) -> ClientReply | None:
        stream.end(code, details)
        return None

    return step


@pytest.mark.usefixtures("early_last_attempt")
def test_write_on_refused_streams_is_definitely_not_applied(cluster: FakeCluster) -> None:
    not_taken = end_stream(grpc.StatusCode.RESOURCE_EXHAUSTED, "too many streams; nothing has been done")
    error = failure_of_a_write(cluster, refuse(grpc.StatusCode.FAILED_PRECONDITION), *[not_taken] * 100)
    assert isinstance(error, NotApplied)


@pytest.mark.parametrize(
    ("before", "code"),
    [([], grpc.StatusCode.RESOURCE_EXHAUSTED), ([grpc.StatusCode.FAILED_PRECONDITION], grpc.StatusCode.UNAVAILABLE)],
)
@slow_variants
def test_outcome_is_unknown_if_an_accepted_stream_ends(
    cluster: FakeCluster, before: list[grpc.StatusCode], code: grpc.StatusCode
) -> None:
    """The stream of the first write has got a response; after a refusal there is a new one."""
    later = [refuse(grpc.StatusCode.FAILED_PRECONDITION)] * 100
    earlier = [step for each in before for step in (refuse(each), *CHANGE_OF_SESSION)]
    error = failure_of_a_write(cluster, *earlier, end_stream(code, "no; nothing has been done"), *later)
    assert isinstance(error, OutcomeUnknown)


@pytest.mark.usefixtures("early_last_attempt")
def test_write_refused_by_a_follower_is_definitely_not_applied(cluster: FakeCluster) -> None:
    error = failure_of_a_write(cluster, *[refuse(grpc.StatusCode.FAILED_PRECONDITION, "not the leader")] * 100)
    assert isinstance(error, NotApplied)
    assert not isinstance(error, ValueError)
    assert error.code in ("FAILED_PRECONDITION", "DEADLINE_EXCEEDED")


@pytest.mark.parametrize(
    "code", [grpc.StatusCode.INVALID_ARGUMENT, grpc.StatusCode.FAILED_PRECONDITION, grpc.StatusCode.RESOURCE_EXHAUSTED]
)
@slow_variants
def test_later_refusal_does_not_remove_the_doubt_about_an_earlier_attempt(
    cluster: FakeCluster, code: grpc.StatusCode
) -> None:
    error = failure_of_a_write(cluster, lose_reply, *[refuse(code)] * 100)
    assert isinstance(error, OutcomeUnknown)
    assert version(cluster) == 2


@pytest.mark.parametrize("way", UNLIKE)
@slow_variants
def test_outcome_is_unknown_if_the_leader_is_lost_after_the_write_was_sent(
    cluster: FakeCluster, way: type[Client]
) -> None:
    error = failure_of_a_write(cluster, then(lambda: cluster.elect(0), lose_request), way=way)
    assert isinstance(error, OutcomeUnknown)


@pytest.mark.parametrize("way", UNLIKE)
@slow_variants
def test_write_that_no_leader_accepted_is_definitely_not_applied(cluster: FakeCluster, way: type[Client]) -> None:
    error = failure_of_a_write(cluster, then(lambda: cluster.elect(0), respond), way=way)
    assert isinstance(error, NotApplied)
    assert error.code == "UNAVAILABLE"


@pytest.mark.parametrize("way", UNLIKE)
@slow_variants
def test_write_begun_without_any_member_is_definitely_not_applied(cluster: FakeCluster, way: type[Client]) -> None:
    with way(cluster.addresses, timeout=1) as client:
        with timeout_of(client):
            client.set("key", "0")
        for member in cluster.members.values():
            member.kill()
        driver = client._driver
        wait_until(lambda: not driver._connection or ((s := driver._readable) and s.wait(0)), "the stream has ended")
        # What the client believed about the leader is older than it trusts in.
        client._cluster.search._heard_at -= 10
        # Right after a response, the client sends without reading the stream first, so the outcome would be unknown.
        driver._supervisor.responded_at -= 10
        with pytest.raises(NotApplied, match="no member responds"):
            client.set("key", "1")


def test_pause_of_the_process_beyond_the_deadline_does_not_hide_why_a_call_has_failed() -> None:
    [address] = free_addresses(1)
    with Client(address, timeout=0.3) as client, ThreadPoolExecutor(8) as threads:
        calls = [threads.submit(client.set, "key", "1") for _ in range(8)]
        wait_until(lambda: all(call.running() or call.done() for call in calls), "the calls have begun")
        ctypes.PyDLL(None).usleep(800_000)  # this keeps the GIL, so all threads stand still
        assert {(type(call.exception()), call.exception().code) for call in calls} == {(NotApplied, "UNAVAILABLE")}


@pytest.mark.parametrize("way", UNLIKE)
@slow_variants
def test_write_is_definitely_not_applied_if_no_session_could_be_opened(cluster: FakeCluster, way: type[Client]) -> None:
    cluster.next_calls(*[lose_reply] * 100)
    with way(cluster.addresses, timeout=1) as client, pytest.raises(NotApplied, match="the write was not applied"):
        client.set("key", "1")


@pytest.mark.parametrize("way", UNLIKE)
@slow_variants
def test_failed_read_is_never_unknown(cluster: FakeCluster, way: type[Client]) -> None:
    cluster.next_calls(*[lose_reply] * 100)
    with way(cluster.addresses, timeout=1) as client, pytest.raises(NotApplied, match="nothing was read"):
        client.get("key")


def test_read_is_retried(cluster: FakeCluster, client: Client) -> None:
    client.set("key", "value")
    cluster.next_calls(lose_request, refuse(grpc.StatusCode.RESOURCE_EXHAUSTED), refuse(grpc.StatusCode.INTERNAL))
    assert client.get("key") == b"value"


def test_outcome_is_unknown_after_a_response_that_can_not_be_decoded(cluster: FakeCluster) -> None:
    def strange(member: FakeMember, request: ClientRequest, stream: FakeStream) -> ClientReply | None:
        reply = respond(member, request, stream)
        assert reply is not None
        reply.statuses = b"\x63"
        return reply

    error = failure_of_a_write(cluster, strange)
    assert isinstance(error, OutcomeUnknown)
    assert error.code == "INTERNAL"


@slow_test
@pytest.mark.parametrize("way", UNLIKE)
def test_calls_that_time_out_do_not_disturb_the_others(cluster: FakeCluster, way: type[Client]) -> None:
    """Some requests hang for ever; the calls in them, and those that wait behind them, end in time."""
    with way(cluster.addresses, timeout=1) as client:
        with timeout_of(client):
            client.set("key", "0")
        cluster.next_calls(*[hang_undone] * 3)
        outcomes: list[str] = []

        def write(i: int) -> None:
            try:
                client.set(f"key{i}", "")
                outcomes.append("done")
            except OutcomeUnknown:
                outcomes.append("unknown")
            except NotApplied as error:
                outcomes.append(error.code)

        with ThreadPoolExecutor(4) as pool:
            list(pool.map(write, range(16)))
        with timeout_of(client):
            client.set("after", "")
    assert outcomes.count("unknown") >= 3
    assert set(outcomes) <= {"unknown", "done", "DEADLINE_EXCEEDED"}


def test_call_beside_a_slow_response_is_sent_without_a_tick(cluster, monkeypatch) -> None:
    monkeypatch.setattr("raftkv.client.pipeline.driver.LONG_TICK_S", 600.0)
    monkeypatch.setattr("raftkv.client.pipeline.supervisor.SLOW_S", 600.0)
    with Client(cluster.addresses, timeout=60) as client:
        client.set("key", "1")
        cluster.next_calls(wait_for(release := threading.Event()))
        slow = client.get_async("key")
        wait_until(lambda: client._driver._is_busy and not client._driver._responses_due, "the response is slow")
        assert (client.get_async("key").result(20), slow.done()) == (b"1", False)
        release.set()


def test_code_of_a_refusal_decides_whatever_its_text_is():
    reply = ClientReply(refused=[DENIED, OUTDATED, "other words"], refusal_codes=[3, 7, 9])
    codes = [code for code, _ in refusals("leader", reply)]
    assert codes == ["INVALID_ARGUMENT", "PERMISSION_DENIED", "FAILED_PRECONDITION"]
