"""`get_many` for more keys or bytes than one request or response holds."""

from uuid import uuid4

import pytest

from raftkv import AsyncClient, Client, Delete, NotApplied, Put
from raftkv.client.keys import many_keys
from raftkv.client.store import RemoteStore
from raftkv.testing import RaftCluster
from tests.support.long_tests import slow_test


@pytest.fixture
def key():
    return uuid4().hex


def before_each_call(monkeypatch, act):
    original = RemoteStore.get_many

    async def call(self, request, *rest):
        await act(request)
        return await original(self, request, *rest)

    monkeypatch.setattr(RemoteStore, "get_many", call)


def test_many_keys_take_a_call_for_each_ten_thousand(client, key, monkeypatch):
    keys, sizes = [f"{key}/{number}" for number in range(25_000)], []
    client.set(keys[0], "first")
    client.set(keys[-1], "")

    async def count(request):
        if not request.revision:
            sizes.append(len(request.keys))

    before_each_call(monkeypatch, count)
    assert client.get_many(keys) == [b"first", *[None] * 24_998, b""]
    assert sizes == [10_000, 10_000, 5000]


async def test_values_that_exceed_one_response_are_read_at_one_revision(addresses, key, monkeypatch):
    keys, large = [f"{key}/{number}" for number in range(3)], f"{key}/large"
    async with AsyncClient(addresses, timeout=60) as client:
        await client.set(large, bytes(1 << 20))

        async def write(_):
            value = uuid4().hex
            await client.transaction(then=[Put(each, value) for each in keys])

        before_each_call(monkeypatch, write)
        missing, *values = await client.get_many([key, *keys, *[large] * 9, keys[0]])
        assert [*map(len, values[3:12])] == [1 << 20] * 9
        del values[3:12]
        assert (missing, len(values), len({*values}), None in values) == (None, 4, 1, False)


async def test_key_that_moves_during_the_steps_is_found_exactly_once(addresses, key, monkeypatch):
    monkeypatch.setattr(many_keys, "_STEP_KEYS", 1)
    keys, moves = [f"{key}/{number}" for number in range(4)], []
    async with AsyncClient(addresses, timeout=60) as client:

        async def move(_):
            target = keys[len(moves) % len(keys)]
            moves.append(target)
            await client.transaction(then=[Put(each, "here") if each == target else Delete(each) for each in keys])

        before_each_call(monkeypatch, move)
        assert await client.get_many(keys) == [None, None, None, b"here"]


@slow_test
async def test_read_begins_again_if_its_revision_is_compacted(monkeypatch):
    monkeypatch.setattr(many_keys, "_STEP_KEYS", 1)
    with RaftCluster(1, settings={"MAX_HISTORY_REVISIONS": 10}) as cluster:
        async with AsyncClient(cluster.addresses, timeout=60) as client:
            revisions = []

            async def write(request):
                revisions.append(request.revision)
                if len(revisions) <= 3:
                    for _ in range(20):
                        await client.transaction(then=[Put(each, str(len(revisions))) for each in "ab"])

            before_each_call(monkeypatch, write)
            assert await client.get_many(["a", "b"]) == [b"3", b"3"]


@slow_test
def test_user_gets_many_keys_from_a_leader_with_a_low_limit_unless_one_is_denied(monkeypatch):
    monkeypatch.setattr(many_keys, "_STEP_KEYS", 40)
    keys = [f"ann/{number}" for number in range(100)]
    with RaftCluster(1, users={"root": "secret"}, settings={"MAX_BATCH_OPERATIONS": 30}) as cluster:
        users = cluster.client().users
        users.add("ann", "secret")
        users.add_role("ann")
        users.allow("ann", "readwrite", prefix="ann/")
        users.grant("ann", "ann")
        with Client(cluster.addresses, user="ann", password="secret") as ann:
            ann.set(keys[-1], "last")
            assert ann.get_many(keys) == [*[None] * 99, b"last"]
            with pytest.raises(NotApplied, match="may not read the key 'bob/1'"):
                ann.get_many([*keys, "bob/1"])
