"""Counters, keys that expire, and views."""

import asyncio
import pickle
from concurrent.futures import ThreadPoolExecutor
from decimal import Decimal
from itertools import islice
from queue import SimpleQueue

import pytest

from raftkv import Absent, AsyncClient, Client, Delete, NotApplied, Put, WrongType, WrongValue
from tests.modules.client.real_nodes import leases
from tests.support.long_tests import slow_test
from tests.support.processes import Cluster, wait_until

# ---- incr ------------------------------------------------------------------------------------------------------------


def test_each_increment_of_several_clients_has_a_result_of_its_own(addresses):
    def count(_):
        with Client(addresses, timeout=30) as client:
            return [future.result() for future in [client.incr_async("contended") for _ in range(500)]]

    with ThreadPoolExecutor(3) as threads:
        assert sorted(number for some in threads.map(count, range(3)) for number in some) == [*range(1, 1501)]


def test_increment_is_a_change_like_a_put_and_keeps_the_time_to_live(client):
    client.set("hits", "5", ttl=600)
    with client.watch("hits", previous=True) as watch:
        assert [client.incr("hits", amount) for amount in (-5, -1)] == [0, -1]
        event = watch.next(30)
    assert (event.kind, event.value, event.previous) == ("put", b"0", b"5")
    assert client.range(prefix="hits", revision=event.revision)[0].value == b"0"
    assert 500 < client.ttl("hits") <= 600


def test_increment_that_fails_says_why_and_fails_no_other_call(client):
    client.set("word", "one")
    client.set("huge", str(2**63 - 1))
    word, huge, good = [client.incr_async(key) for key in ("word", "huge", "neighbour")]
    assert str(word.exception()) == "the key's value is not a whole number; the write was not applied"
    assert (type(huge.exception()), huge.exception().code, good.result()) == (NotApplied, "OUT_OF_RANGE", 1)
    for amount, error in [(1.5, WrongType), (True, WrongType), (2**63, WrongValue)]:
        with pytest.raises(error, match="amount must"):
            client.incr("neighbour", amount)


def test_increment_needs_the_rights_to_read_and_to_write(tmp_path):
    with Cluster(tmp_path, 1, {"BCRYPT_COST": 4}, is_forked=True) as nodes:
        nodes.start()
        with nodes.client(timeout=30) as client:
            users = client.users
            assert client.incr("readwrite") == 1
            users.add("root", "r"), users.add("ann", "a"), users.add_role("role"), users.grant("ann", "role")
            for rights in ("read", "write", "readwrite"):
                users.allow("role", rights, rights)
            users.enable()
        with Client(nodes.addresses, 30, user="ann", password="a") as ann:
            *refused, allowed = [ann.incr_async(key, -1) for key in ("read", "write", "readwrite")]
            assert [each.exception().code for each in refused] == ["PERMISSION_DENIED"] * 2
            assert allowed.result() == 0


@slow_test
def test_first_increment_succeeds_after_the_leader_has_died(tmp_path):
    with Cluster(tmp_path, 3, is_forked=True) as nodes:
        nodes.start()
        with nodes.client(timeout=30) as client:
            client.put("k", "")  # waits until all members have responded
            nodes.leader().kill()
            assert client.incr("n") == 1


# ---- time to live ----------------------------------------------------------------------------------------------------


@slow_test
def test_keys_with_a_time_to_live_expire(client):
    client.set("ttl/set", "", ttl=2)
    assert client.set_if_absent("ttl/absent", "", ttl=2)
    client.transaction(then=(Put(f"ttl/{ttl}", "", ttl=ttl) for ttl in (2, 600, None)))
    assert (client.ttl("ttl/600") > 500, client.ttl("ttl/None"), client.ttl("ttl/missing")) == (True, None, None)
    wait_until(lambda: client.keys("ttl/") == [b"ttl/600", b"ttl/None"], "the keys have expired", 30)
    assert (client.get("ttl/set", "gone"), client.get("ttl/600", "gone")) == ("gone", b"")


def test_put_that_is_not_carried_out_leaves_no_lease(client):
    client.set("taken", "")
    before = leases(client)
    assert not client.set_if_absent("taken", "new", ttl=600)
    with pytest.raises(WrongValue, match="duplicate key"):
        client.transaction(then=[Put("twice", "", ttl=600)] * 2)
    client.transaction(Absent("taken"), Put("a", "", ttl=600), Put("b", "", ttl=700))
    assert leases(client) - before == {client.entry("b").lease}


# ---- views -----------------------------------------------------------------------------------------------------------


def test_pop_keeps_a_value_that_it_cannot_decode(client):
    client.set("undecodable/a", "not JSON")
    with pytest.raises(WrongValue):
        client.view("undecodable/").pop("a")
    assert client.get("undecodable/a") == b"not JSON"


def contended_view(client, prefix, values, **options):
    """Whenever the view decodes a value, its key `a` is overwritten with the next of `values`. None deletes it."""
    remaining = iter(values)

    def decode(data):
        for value in islice(remaining, 1):
            client.transaction(then=Delete(prefix + "a") if value is None else Put(prefix + "a", value, **options))
        return int(data)

    client.set(prefix + "a", "1")
    return client.view(prefix, (str, decode))


def test_pop_succeeds_although_the_key_changes_after_every_read(client):
    assert contended_view(client, "busy/", map(str, range(2, 10**6))).pop("a") == 3


@pytest.mark.parametrize("values", [[None], ["2", None]])
def test_pop_returns_the_default_if_the_key_is_deleted_during_the_call(client, values):
    assert contended_view(client, "deleted/", values).pop("a", "default") == "default"


@pytest.mark.parametrize(
    ("values", "ttl", "message", "left"),
    [
        (["bad"], None, "can't be decoded: [^;]*$", b"bad"),
        (["2", "bad"], None, "deleted it and put it back", b"bad"),
        (["2", "bad"], 600, "deleted it and put it back", b"bad"),
        (["2", "bad", "4"], None, "did not put it back, because the key has a newer value", b"4"),
    ],
)
def test_undecodable_value_that_arrives_during_a_pop_is_not_lost(client, values, ttl, message, left):
    with pytest.raises(WrongValue, match=message) as caught:
        contended_view(client, "arriving/", values, ttl=ttl).pop("a")
    assert caught.value.value == b"bad"
    assert client.get("arriving/a") == left
    assert client.ttl("arriving/a") == pytest.approx(ttl, abs=100)


def test_pop_puts_a_value_back_although_the_history_lacks_its_time_to_live(client, monkeypatch):
    async def old_keys(request):
        raise NotApplied("the revision is compacted", "OUT_OF_RANGE")

    monkeypatch.setattr(client._store, "old_keys", old_keys)
    with pytest.raises(WrongValue, match="deleted it and its time to live, and put it back"):
        contended_view(client, "compacted/", ["2", "bad"], ttl=600).pop("a")
    assert client.get("compacted/a") == b"bad"


def test_pop_puts_a_value_back_with_its_lease(client):
    with client.lease(60) as lease:
        with pytest.raises(WrongValue, match="deleted it and put it back"):
            contended_view(client, "leased/", ["2", "bad"], lease=lease).pop("a")
        assert client.entry("leased/a").lease == lease.id


def test_pop_does_not_put_a_value_back_after_its_lease_has_ended(client):
    lease = client.lease(60).grant()
    values = ["bad", "2"]

    def decode(data):
        if values:
            client.put("ended/a", values.pop(), lease=lease)
        else:
            lease.revoke()
        return int(data)

    client.set("ended/a", "1")
    with pytest.raises(WrongValue, match="its lease has ended"):
        client.view("ended/", (str, decode)).pop("a")
    assert not client.exists("ended/a")


def test_popitem_returns_the_value_that_it_deletes(client):
    view = contended_view(client, "item/", ["2"])
    assert view.popitem() == ("a", 2)
    with pytest.raises(KeyError):
        view.popitem()


def test_length_truth_and_popitem_of_a_view_fetch_few_keys(client, monkeypatch):
    view, read, fetched = client.view("long/"), client._read, []
    assert (len(view), bool(view)) == (0, False)
    client.transaction(then=[Put(f"long/{number:03}", "1") for number in range(100)])
    monkeypatch.setattr(client, "keys", None)
    monkeypatch.setattr(client, "_read", lambda request: fetched.append(read(request)) or fetched[-1])
    assert (bool(view), view.popitem(), len(view)) == (True, ("000", 1), 99)
    assert sum(len(response.kvs) for response in fetched) < 50


def test_view_of_failed_jobs_looks_past_the_keys_of_another_queue(client):
    failed, inner = client.queue("outer").failed, client.queue("outer/.failed")
    client.transaction(then=[inner.putting(number) for number in range(40)])
    assert (len(failed), bool(failed)) == (0, False)
    failed["z"] = 1
    assert (len(failed), bool(failed), failed.popitem()) == (1, True, ("z", 1))


def test_only_one_of_several_concurrent_pops_gets_the_value(client):
    view = client.view("popped/")
    view["a"] = 1
    with ThreadPoolExecutor(8) as threads:
        assert sum(threads.map(lambda _: view.pop("a", 0), range(8))) == 1
    assert "a" not in view


def test_view_is_a_mapping_of_decoded_values(client):
    view = client.view("view/")
    view.update({"anna": {"age": 31}, "ä": 1.5, "none": None})
    assert client.get("view/anna") == b'{"age":31}'
    assert (dict(view), len(view)) == ({"anna": {"age": 31}, "none": None, "ä": 1.5}, 3)
    assert ("none" in view, "ben" in view, view.get("ben", 0), view.get("none", 0)) == (True, False, 0, None)
    assert (view.setdefault("ä", 2), view.setdefault("ben", 2), view.pop("ben"), view.pop("ben", 7)) == (1.5, 2, 2, 7)
    for use in (view.__getitem__, view.__delitem__, view.pop):
        with pytest.raises(KeyError):
            use("ben")
    view.set("anna", [], ttl=600)
    assert client.ttl("view/anna")
    client.set("view0", "beside")
    view.clear()
    assert client.keys("view") == [b"view0"]


def test_codecs_are_text_json_or_two_functions(client):
    client.view("codec/", "text")["a"] = "1.10"
    assert client.view("codec/", (str, lambda data: Decimal(data.decode())))["a"] == Decimal("1.10")
    for codec in ("pickle", pickle, (str,)):
        with pytest.raises(WrongValue, match="codec must be"):
            client.view("codec/", codec)
    for codec, value, error in [("text", 1, WrongType), ("json", {1}, WrongType), ("json", float("nan"), WrongValue)]:
        with pytest.raises(error, match="can't be encoded") as refusal:
            client.view("codec/", codec)["a"] = value
        assert ("codec=" in str(refusal.value)) == (codec == "json")
    with pytest.raises(WrongType, match=r"client\.view"):
        client.set("codec/a", {})


def test_mirror_of_a_view_decodes_and_a_bad_value_fails_only_its_key(client):
    view, changes = client.view("mirrored/"), SimpleQueue()
    client.set("mirrored/bad", "{")
    with view.mirror(lambda *change: changes.put(change)) as mirror:
        view["list"] = [1]
        assert changes.get(timeout=30) == ("list", [1])
        mirror["list"].append(2)
        assert (mirror["list"], sorted(mirror)) == ([1], ["bad", "list"])
        with pytest.raises(WrongValue, match="b'mirrored/bad' can't be decoded"):
            mirror.get("bad")


async def test_asyncio_has_counters_times_to_live_and_views(addresses):
    async with AsyncClient(addresses, timeout=30) as client:
        assert await asyncio.gather(*(client.incr("async/n", 2) for _ in range(3))) == [2, 4, 6]
        assert await client.set_if_absent("async/t", "1", ttl=600)
        assert (await client.ttl("async/t") > 500, await client.get("async/none", 0)) == (True, 0)
        view = client.view("async/")
        async with view.mirror() as mirror:
            await view.set("d", {"a": 1}, ttl=600)
            assert (await view.delete("t"), await view.get("t", 0), await view.get("n")) == (True, 0, 6)
            await mirror.refresh()
            assert dict(mirror) == dict(await view.items()) == {"d": {"a": 1}, "n": 6}


async def test_view_for_asyncio_has_the_methods_of_a_dict(addresses):
    async with AsyncClient(addresses, timeout=30) as client:
        view = client.view("awaited/")
        await client.set("awaited-neighbour", "1")
        await view.update({"a": 1, "b": 2}, c=3)
        assert [await view.setdefault("a", 9), await view.setdefault("d", 4)] == [1, 4]
        assert [*await view.keys()] == ["a", "b", "c", "d"]
        assert [await view.pop("b"), await view.pop("b", None), await view.popitem()] == [2, None, ("a", 1)]
        assert [*await view.values()] == [3, 4]
        await view.clear()
        for missing in view.pop("c"), view.popitem():
            with pytest.raises(KeyError):
                await missing
        assert await client.keys("awaited") == [b"awaited-neighbour"]
