"""A bulk write keeps its place in the client's order, and has one outcome for each key whatever happens to it."""

import asyncio
import math
import pickle
import random
import threading
from contextlib import suppress
from dataclasses import replace

import grpc
import pytest

from raftkv import AsyncClient, Client, Error, NotApplied, OutcomeUnknown, WrongType, WrongValue
from raftkv.client.keys.many_writes import set_write
from raftkv.client.pipeline import bulk, call_queues
from raftkv.client.pipeline.bulk import BulkCall
from raftkv.client.pipeline.calls import GRACE_S, PENDING, PendingCall
from raftkv.client.pipeline.session import MAX_BYTES, MAX_CALLS, ClientSession
from raftkv.common.protocol.operations import Code
from raftkv.wire.raft_pb2 import ClientRequest
from tests.modules.client.pipeline.together import LONG
from tests.support.fake_cluster import (
    FakeCluster,
    doubtful,
    hang,
    lose_reply,
    lose_request,
    refuse,
    respond,
    then,
    wait_for,
)
from tests.support.interrupts import Interrupted, at_line, interrupt
from tests.support.state_driver import SETTINGS, Driver

ITEMS = {f"key/{number:04}": "bulk" for number in range(2200)}
LAST = max(ITEMS)


@pytest.fixture
def cluster():
    settings = replace(SETTINGS, max_unanswered=1000, max_history_changes=1000, max_history_bytes=1 << 20)
    with FakeCluster(driver=Driver(settings)) as cluster:
        yield cluster


def sent_keys(cluster):
    return [operation.key.decode() for each in cluster.arrived for operation in each.batch.operations]


async def until(condition):
    async with asyncio.timeout(LONG):
        while not condition():
            await asyncio.sleep(0.001)


def test_keys_share_full_requests_and_do_not_count_as_waiting_calls(cluster, client, monkeypatch):
    monkeypatch.setattr(call_queues, "MAX_WAITING", 10)
    client.set("connected", "")
    cluster.arrived.clear()
    client.set_many(ITEMS)
    assert sent_keys(cluster) == [*ITEMS]
    assert [len(each.batch.operations) for each in cluster.arrived] == [500, 500, 500, 500, 200]


def test_key_that_is_given_twice_gets_its_last_value(client):
    client.set_many(iter([("a", "1"), ["b", b"2"], (b"a", "3")]))
    client.set_many({})
    assert client.get_many(["a", "b"]) == [b"3", b"2"]


@pytest.mark.parametrize("items", ["ab", None, ["ab"], [("a", "1", "2")], {"a": "1", "b": 2}, {"a": "1", 2: "b"}])
def test_wrong_argument_stores_nothing(client, items):
    with pytest.raises(WrongType):
        client.set_many(items)
    with pytest.raises(WrongValue):
        client.set_many({"a": "1"}, ttl=0)
    assert client.keys() == []


@pytest.mark.parametrize("form", [dict, iter])
def test_invalid_item_is_named_and_all_keys_are_refused(client, form):
    items = [("a", "1"), ("b", None), ("c", "\udc80"), (4, "4"), ("e", "5")]
    with pytest.raises(WrongType, match=r"not NoneType.*key is 'b'; no key was stored") as caught:
        client.set_many(form(items))
    refused = pickle.loads(pickle.dumps(caught.value)).refused
    assert [*refused] == ["a", "b", "c", 4, "e"]
    assert [key for key, error in refused.items() if error.code == "INVALID_ARGUMENT"] == ["b", "c", 4]
    with pytest.raises(WrongValue, match=r"ttl must be.*no key was stored") as caught:
        client.set_many(form(items), ttl=0)
    assert [*caught.value.refused] == [*refused]
    assert client.keys() == []


def test_invalid_value_of_a_view_is_named_and_all_keys_are_refused(client):
    with pytest.raises(WrongType, match=r"\(encode, decode\); the first such key is 'b'; no key was stored") as caught:
        client.view("view/").update(a=1, b={2}, c=3)
    assert [*caught.value.refused] == ["a", "b", "c"]
    assert type(caught.value.__cause__) is TypeError
    assert client.keys() == []


@pytest.mark.parametrize("ttl", [None, 60])
@pytest.mark.parametrize("indexed_keys", [10, 10_000])
async def test_it_keeps_its_place_and_later_reads_see_it(cluster, monkeypatch, ttl, indexed_keys):
    monkeypatch.setattr("raftkv.client.pipeline.footprints._MAX_INDEXED_KEYS", indexed_keys)
    async with AsyncClient(cluster.addresses, LONG) as client:
        calls = client.set(LAST, "before"), client.set_many(ITEMS, ttl), client.get(LAST), client.keys("key/")
        _, _, value, keys = await asyncio.gather(*calls)
        assert (value, len(keys)) == (b"bulk", len(ITEMS))
        await asyncio.gather(client.set_many(ITEMS, ttl), client.set(LAST, "after"))
        assert await client.get(LAST) == b"after"


async def test_read_of_another_key_does_not_wait(cluster):
    async with AsyncClient(cluster.addresses, LONG) as client:
        await client.set("connected", "")
        calls = cluster.leader.calls
        cluster.next_calls(wait_for(is_written := threading.Event()))
        write = asyncio.create_task(client.set_many({"a": "", "c": ""}))
        await until(lambda: cluster.leader.calls > calls)
        assert await client.get("b") is None
        assert not write.done()
        is_written.set()
        await write


@pytest.mark.parametrize("fault", [lose_reply, lose_request, doubtful, refuse(grpc.StatusCode.FAILED_PRECONDITION)])
def test_each_key_is_written_once_after_a_failed_request(cluster, client, fault):
    client.set("connected", "")
    revision = cluster.machine.revision
    cluster.next_calls(respond, fault)
    client.set_many(ITEMS)
    assert (cluster.machine.revision - revision, len(client.keys("key/"))) == (len(ITEMS), len(ITEMS))


def test_it_adapts_to_a_lower_limit_on_operations(cluster, client):
    cluster.max_operations = 200
    client.set_many(ITEMS)
    assert len(client.keys("key/")) == len(ITEMS)


def test_error_names_the_refused_keys_and_close_does_not_report_them_again(cluster):
    long, huge = b"k" * 2000, bytes(9 << 20)
    with Client(cluster.addresses, LONG) as client:
        with pytest.raises(OutcomeUnknown, match="stored: 2, not stored: 3, unknown: 0") as caught:
            client.set_many({"a": "1", long: "2", "": "3", "huge": huge, "b": "4"})
        error = pickle.loads(pickle.dumps(caught.value))
        assert ([*error.refused], error.unknown, error.code) == ([long, "", "huge"], {}, "INVALID_ARGUMENT")
        assert "must not be empty" in str(error.refused[""])
        assert client.keys() == [b"a", b"b"]
        with pytest.raises(WrongValue, match="no key was stored") as caught:
            client.set_many({long: ""})
        assert [*caught.value.refused] == [long]
    with pytest.raises(NotApplied, match="closed") as caught:
        client.set_many({"late": ""})
    assert [*caught.value.refused] == ["late"]


async def test_error_tells_keys_without_a_response_from_those_that_were_not_sent(cluster):
    client = AsyncClient(cluster.addresses, LONG)
    await client.set("connected", "")
    cluster.arrived.clear()
    cluster.next_calls(respond, *[hang] * 50)
    write = asyncio.create_task(client.set_many(ITEMS))
    await until(lambda: len(cluster.arrived) >= 3)
    await client.close()
    with pytest.raises(OutcomeUnknown) as caught:
        await write
    assert ([*caught.value.unknown], [*caught.value.refused]) == ([*ITEMS][500:1500], [*ITEMS][1500:])


def test_outage_ends_it_at_the_timeout(cluster):
    cluster.elect(0)
    with Client(cluster.addresses, 0.2) as client, pytest.raises(NotApplied, match="no key was stored") as caught:
        client.set_many(ITEMS)
    assert [*caught.value.refused] == [*ITEMS]


def test_timeout_begins_again_with_each_response(cluster):
    now, own = 0.0, ClientSession(10, lambda: now)
    own.connect("leader")
    own.submit(call := BulkCall([(Code.SET, b"k", b"", b"")] * 40 * MAX_CALLS, 10, MAX_BYTES))
    while call.outcome is PENDING:
        for request in own.next_requests(now):
            now += 0.5
            own.receive(cluster.carry_out(cluster.leader, ClientRequest.FromString(request)), now)
        assert own.late_calls(now) == []
    assert now > 20
    assert not any(call.outcomes(None))


def slow_session(cluster, calls, seconds):
    """Run the calls in a session whose timeout is 10 s, where a batch of writes takes `seconds`. Returns for each late
    call whether a bulk write has held it up."""
    now, own, sent, late = 0.0, ClientSession(10, lambda: now), [], []
    own.connect("leader")
    for call in calls:
        own.submit(call)
    while sent := sent + own.next_requests(now):
        request = ClientRequest.FromString(sent.pop(0))
        now += seconds if own.id and request.batch else 0
        for call in own.late_calls(now):
            late.append(any(each.holds_up(call) for each in own.bulks))
            own.fail(call, "DEADLINE_EXCEEDED", "late")
        own.receive(cluster.carry_out(cluster.leader, request), now)
    return late


def bulk_of(requests):
    return BulkCall([(Code.SET, b"k", b"", b"")] * requests * MAX_CALLS, 10, MAX_BYTES)


def test_each_response_restarts_the_timeout_of_the_writes_in_flight(cluster):
    assert slow_session(cluster, [call := bulk_of(8)], seconds=6) == []
    assert not any(call.outcomes(None))


def test_timeout_of_a_bulk_write_restarts_while_it_waits_behind_another(cluster):
    assert slow_session(cluster, [bulk_of(20), second := bulk_of(1)], seconds=1) == []
    assert second.outcomes(None) == [None] * MAX_CALLS


@pytest.mark.parametrize(("seconds", "is_held_up"), [(1, True), (11, False)])
def test_bulk_write_is_blamed_for_a_late_write_only_while_the_leader_responds(cluster, seconds, is_held_up):
    late = slow_session(cluster, [bulk_of(20), PendingCall(Code.SET, b"late", b"", b"", 10)], seconds)
    assert late[-1] is is_held_up


@pytest.mark.parametrize("limit", [{"_STEP_WRITES": 500}, {"_STEP_BYTES": 6000}])
@pytest.mark.parametrize("of_view", [False, True])
def test_write_of_another_thread_passes_between_the_steps(cluster, client, monkeypatch, limit, of_view):
    for name, value in limit.items():
        monkeypatch.setattr(bulk, name, value)
    client.set("connected", "")
    other = []
    cluster.next_calls(then(lambda: other.append(client.set_async("other", "")), respond))
    (client.view("").update if of_view else client.set_many)(ITEMS)
    other[0].result()
    keys = sent_keys(cluster)
    assert keys.index("other") < keys.index(LAST)
    assert [key for key in keys if key in ITEMS] == [*ITEMS]


async def test_later_write_of_a_task_passes_a_view_s_update_but_not_set_many(cluster, monkeypatch):
    monkeypatch.setattr(bulk, "_STEP_WRITES", 500)
    async with AsyncClient(cluster.addresses, LONG) as client:
        await asyncio.gather(client.set_many(ITEMS), client.set(LAST, "after"))
        assert await client.get(LAST) == b"after"
        await asyncio.gather(client.view("").update(ITEMS), client.set("other", ""))
        assert sent_keys(cluster)[-1] == LAST


def test_step_that_times_out_is_the_last_one(cluster, monkeypatch):
    monkeypatch.setattr(bulk, "_STEP_WRITES", 500)
    cluster.next_calls(respond, *[hang] * 50)  # the first request opens the session
    with Client(cluster.addresses, 0.5) as client, pytest.raises(Error) as caught:
        client.set_many(ITEMS)
    assert [*caught.value.unknown, *caught.value.refused] == [*ITEMS]
    assert [*caught.value.unknown] in ([], [*ITEMS][:500])
    assert not {*sent_keys(cluster)} & {*caught.value.refused}


async def test_cancelled_write_sends_no_more_and_holds_up_nothing(cluster):
    async with AsyncClient(cluster.addresses, LONG) as client:
        await client.set("connected", "")
        cluster.arrived.clear()
        calls = cluster.leader.calls
        cluster.next_calls(wait_for(is_written := threading.Event()))
        write = asyncio.create_task(client.set_many(ITEMS))
        await until(lambda: cluster.leader.calls > calls)
        write.cancel()
        await asyncio.wait([write])
        is_written.set()
        await client.set("later", "")
        assert await client.get(LAST) is None
        assert sent_keys(cluster)[-1] == "later"
        assert not client._driver.unfinished_calls()


@pytest.mark.filterwarnings("ignore:coroutine .* was never awaited")  # interrupted before it was handed over
def test_interrupted_write_never_overtakes_a_later_one(cluster, client):
    cluster.max_operations = 3
    rng, keys = random.Random(1), [*"abcdefgh"]
    client.set_many(dict.fromkeys(keys, ""))
    for _ in range(40):
        line = rng.randint(1, 1500)
        with suppress(Interrupted), at_line(line, interrupt):
            client.set_many(dict.fromkeys(keys, "interrupted"))
        client.set_many(dict.fromkeys(keys, str(line)))
        assert {*map(client.get, keys)} == {b"%d" % line}
        assert not client._driver.unfinished_calls(), f"line {line}"


def test_write_survives_the_interruption_of_an_io_step_at_any_line(cluster):
    """Another thread's step may be interrupted, and the bulk write then goes on."""

    def exchange(own):
        for request in own.next_requests(0):
            own.receive(cluster.carry_out(cluster.leader, ClientRequest.FromString(request)), 0)

    for line in range(1, 700):
        own = ClientSession(10, lambda: 0)
        own._max_calls = 2
        own.connect("leader")
        own.submit(call := BulkCall([(Code.SET_IF_ABSENT, b"%d" % line, b"1", b"")] * 5, 10, MAX_BYTES))
        try:
            with at_line(line, interrupt):
                while call.outcome is PENDING:
                    exchange(own)
        except Interrupted:
            own.repair([])
            own.connect("leader")
        for _ in range(10):
            exchange(own)
        assert (call.outcomes(None), own.is_idle()) == ([True, *[False] * 4], True), f"line {line}"


def test_wait_follows_a_deadline_that_moves_during_its_last_grace_period():
    call = BulkCall([set_write(b"key", b"value")], 0.0, 1)
    waits = call.wait_times()
    assert [next(waits) for _ in GRACE_S] == [*GRACE_S]
    call.postpone(math.inf)
    assert next(waits) == math.inf
    call.postpone(0.0)
    assert [*waits] == [*GRACE_S]
