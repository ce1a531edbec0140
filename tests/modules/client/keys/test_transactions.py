"""Transactions: their conditions, and the operations for both results."""

import threading
from concurrent.futures import ThreadPoolExecutor

import pytest

from raftkv import Absent, AsyncClient, Client, Delete, Equals, Exists, Get, Put, Unchanged
from raftkv.client.errors import WrongType, WrongValue
from tests.support.long_tests import quick_test, slow_test
from tests.support.processes import Cluster

pytestmark = quick_test


def test_operations_are_carried_out_if_all_conditions_hold(client):
    client.set("t/anna", "100")
    client.set("t/ben", "0")

    def move():
        return client.transaction(
            when=[Equals("t/anna", "100"), Exists("t/ben")],
            then=[Put("t/anna", "90"), Put("t/ben", "10")],
            otherwise=[Get("t/anna")],
        )

    moved = move()
    assert moved
    assert client.items("t/") == [(b"t/anna", b"90"), (b"t/ben", b"10")]
    assert client.entry("t/anna").revision == client.entry("t/ben").revision == moved.revision
    again = move()
    assert not again
    assert again.get("t/anna") == b"90"


def test_each_condition_holds_only_when_it_should(client):
    client.set("c/a", "1")
    old = client.entry("c/a")
    client.set("c/a", "1")
    holds = {
        Equals("c/a", "1"): True,
        Equals("c/a", "2"): False,
        Equals("c/b", ""): False,
        Exists("c/a"): True,
        Exists("c/b"): False,
        Absent("c/a"): False,
        Absent("c/b"): True,
        Unchanged(old): False,
        Unchanged(client.entry("c/a")): True,
    }
    assert {condition: bool(client.transaction(condition)) for condition in holds} == holds


def test_reads_see_the_writes_before_them(client):
    client.set("r/a", "1")
    client.set("r/b", "1")
    done = client.transaction(then=[Get("r/a"), Delete(prefix="r/"), Put("r0", "2"), Get(prefix="r/"), Get("r0")])
    assert [(entry.key, entry.value) for entry in done.entries] == [(b"r/a", b"1"), (b"r0", b"2")]
    assert done.get("r0") == b"2"
    assert done.get("r/b") is None
    with pytest.raises(WrongValue, match="has not read b's'"):
        done.get("s")


def test_result_has_the_first_entry_that_was_found_for_a_key(client):
    result = client.transaction(then=[Get("twice"), Put("twice", "1"), Get("twice")])
    assert result.get("twice") == b"1"
    assert [[entry.value for entry in read] for read in result.reads] == [[], [b"1"]]
    assert client.transaction(then=[Get("twice"), Put("twice", "2"), Get("twice")]).get("twice") == b"1"


@pytest.mark.parametrize("prefix", [b"", b"\xff"])
def test_result_has_the_entries_of_a_range_without_an_end(client, prefix):
    result = client.transaction(then=[Put(b"\xff\xffkey", "1"), Get(prefix=prefix)])
    assert (result.get(b"\xff\xffkey"), result.get(b"\xff\xffnone")) == (b"1", None)


@pytest.mark.parametrize(
    "parts",
    [
        {"when": "key"},
        {"when": [Put("a", "1")]},
        {"then": [Equals("a", "1")]},
        {"then": 5},
        {"then": Delete()},
        {"then": Get("a", prefix="a")},
        {"then": Put("a", 1)},
        {"when": Unchanged(None)},
    ],
)
def test_wrong_part_is_a_type_error(client, parts):
    with pytest.raises(WrongType):
        client.transaction(**parts)


def test_key_that_is_written_twice_is_a_value_error(client):
    with pytest.raises(WrongValue, match="duplicate key given in txn request; nothing was done"):
        client.transaction(then=[Put("a", "1"), Put("a", "2")])


def test_node_decides_how_many_operations_a_transaction_may_have(tmp_path):
    puts = [Put(f"{number:03}", "") for number in range(201)]
    with Cluster(tmp_path, 1, {"MAX_TXN_OPS": 200}, is_forked=True) as node:
        node.start()
        with node.client(timeout=60) as client:
            with pytest.raises(WrongValue, match="too many operations in txn request; nothing was done"):
                client.transaction(then=puts)
            assert client.keys() == []
            assert client.transaction(then=puts[:200])
            assert len(client.keys()) == 200


async def test_asyncio_client_has_transactions(addresses):
    async with AsyncClient(addresses) as client:
        done = [await client.transaction(when=Absent("async/t"), then=Put("async/t", "1")) for _ in range(2)]
        assert [outcome.succeeded for outcome in done] == [True, False]


@slow_test
def test_each_transaction_is_applied_once_while_leaders_die(tmp_path):
    """Each client knows what its key must be, so it notices a transaction that was applied twice, or not at all."""
    settings = {"ELECTION_TIMEOUT": 0.5, "HEARTBEAT_INTERVAL": 0.1, "LEASE_DURATION": 0.3}
    is_over = threading.Event()

    def count(key, addresses):
        with Client(addresses, timeout=30) as client:
            number = 0
            while not is_over.is_set():
                before = Equals(key, str(number)) if number else Absent(key)
                counted = client.transaction(when=before, then=[Get(key), Put(key, str(number + 1))])
                assert counted, f"{key} is not {number}"
                assert counted.get(key) == (str(number).encode() if number else None)
                number += 1
                client.update("all", lambda value: str(int(value or 0) + 1))
        return number

    with Cluster(tmp_path, 3, settings, is_forked=True) as nodes, ThreadPoolExecutor(4) as threads:
        nodes.start()
        nodes.leader()
        counts = [threads.submit(count, f"count/{i}", nodes.addresses) for i in range(4)]
        try:
            with Client(nodes.addresses, timeout=30) as client:
                for _ in range(3):
                    leader = nodes.leader()
                    leader.kill()
                    client.set("after", "the next leader has been elected")
                    leader.start()
        finally:
            is_over.set()
        total = sum(count.result(60) for count in counts)
        with Client(nodes.addresses) as client:
            assert client.get("all") == str(total).encode()
            assert sum(int(value) for _, value in client.items("count/")) == total
