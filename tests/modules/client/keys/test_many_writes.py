"""`set_many` and a view's `update` at real nodes. pipeline/test_bulk.py tests their order and their failures."""

from uuid import uuid4

import pytest

from raftkv import AsyncClient, Client, NotApplied, NotHeld, OutcomeUnknown, WrongType
from raftkv.testing import RaftCluster
from tests.support.long_tests import slow_test


@pytest.fixture
def key():
    return uuid4().hex


def test_each_key_gets_the_time_to_live(client, key):
    keys = [f"{key}/{number}" for number in range(3)]
    client.set_many(dict.fromkeys(keys, "old"), ttl=5000)
    client.set_many({keys[0]: "new"})
    assert [*map(client.ttl, keys)] == [None, *[pytest.approx(4700, abs=300)] * 2]


def test_large_values_are_stored_unless_one_exceeds_the_limit(client, key):
    items = {f"{key}/{number}": bytes([number]) * (1 << 20) for number in range(4)}
    with pytest.raises(OutcomeUnknown, match=f"at most 1048576.*key is '{key}'") as caught:
        client.set_many({key: bytes(2 << 20), **items})
    assert ([*caught.value.refused], caught.value.unknown) == ([key], {})
    assert client.get_many([key, *items]) == [None, *items.values()]


def test_quota_refuses_only_the_keys_that_do_not_fit(client, key):
    client.set_quota(key, 10_000)
    items = {f"{key}/{number:04}": bytes(100) for number in range(1200)}
    with pytest.raises(OutcomeUnknown, match="quota") as caught:
        client.set_many({**items, f"outside/{key}": ""})
    assert [*map(bytes.decode, client.keys(key)), *caught.value.refused] == [*items]
    assert client.exists(f"outside/{key}")
    client.set_quota(key, None)


def test_it_is_guarded_by_the_lock_of_its_block(client, addresses, key):
    items = {f"{key}/data/{number}": "" for number in range(1200)}
    with Client(addresses) as other, pytest.raises(NotHeld), client.lock(f"{key}/lock"):  # noqa: PT012
        client.set_many({key: "held"})
        [ticket] = other.keys(f"{key}/lock/")
        other.delete(ticket)
        with pytest.raises(NotHeld, match="no key was stored") as caught:
            client.set_many(items)
    assert [*caught.value.refused] == [*items]
    assert (client.get(key), client.keys(f"{key}/data/")) == (b"held", [])


def test_update_of_a_view_takes_few_commits(client, key):
    def committed():
        return max(node.commit_index for node in client.status())

    view, before = client.view(f"{key}/"), committed()
    view.update({str(number): number for number in range(1000)}, last=None)
    assert committed() - before < 100
    assert (view["999"], view["last"], len(view)) == (999, None, 1001)


async def test_error_of_a_view_has_its_own_keys(addresses, key):
    async with AsyncClient(addresses) as client:
        view = client.view(f"{key}/")
        with pytest.raises(WrongType):
            await view.update(a=1, b=object())
        assert not await view.keys()
        with pytest.raises(OutcomeUnknown) as caught:
            await view.update([("large", "x" * (2 << 20)), ("small", 1)])
        assert ([*caught.value.refused], [*await view.keys()]) == (["large"], ["small"])


@slow_test
def test_user_stores_the_keys_that_are_allowed_until_the_store_is_full():
    with RaftCluster(1, users={"root": "secret"}, settings={"MAX_STATE_BYTES": "1 MiB"}) as cluster:
        users = cluster.client().users
        users.add("ann", "secret")
        users.add_role("ann")
        users.allow("ann", "readwrite", prefix="ann/")
        users.grant("ann", "ann")
        with Client(cluster.addresses, user="ann", password="secret") as ann:
            with pytest.raises(NotApplied, match="may not write"):
                ann.set_many({"bob/1": ""})
            items = {f"ann/{number:04}": bytes(1000) for number in range(2000)}
            with pytest.raises(OutcomeUnknown) as caught:
                ann.set_many({"bob/1": "", **items}, ttl=600)
            refused = caught.value.refused
            assert ["bob/1", *map(bytes.decode, ann.keys("ann/")), *[*refused][1:]] == ["bob/1", *items]
            assert (refused["bob/1"].code, refused["ann/1999"].code) == ("PERMISSION_DENIED", "RESOURCE_EXHAUSTED")
