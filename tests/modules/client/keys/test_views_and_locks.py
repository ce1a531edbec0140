"""A view neither shows nor deletes the keys of locks, semaphores and elections that have its prefix."""

from contextlib import ExitStack
from queue import SimpleQueue
from uuid import uuid4

import pytest

from raftkv import AsyncClient, NotApplied
from raftkv.client.store import RemoteStore


@pytest.fixture
def name():
    return uuid4().hex


@pytest.fixture
def holds(client, name):
    with ExitStack() as stack:
        election = stack.enter_context(client.election(f"{name}/leader"))
        election.campaign('"valid JSON"')
        yield [election, stack.enter_context(client.lock(name)), stack.enter_context(client.semaphore(f"{name}/s", 2))]


def names(client, name):
    return [key.decode().removeprefix(f"{name}/") for key in client.keys(f"{name}/")]


@pytest.mark.parametrize("count", [0, 1, 40])
def test_view_has_only_the_programs_keys(client, name, holds, count):
    view, tickets = client.view(f"{name}/"), names(client, name)
    stored = {f"{number:x}": number for number in range(count)}
    view.update(stored)
    assert (len(view), bool(view), sorted(view)) == (count, count > 0, sorted(stored))
    assert dict(view.items()) == stored
    for ticket in tickets:
        assert ticket not in view
        assert view.pop(ticket, None) is None
        with pytest.raises(KeyError):
            del view[ticket]
    assert dict(view.popitem() for _ in range(count)) == stored
    with pytest.raises(KeyError):
        view.popitem()
    assert names(client, name) == tickets


def test_key_that_only_looks_like_a_ticket_is_shown_and_deleted(client, name):
    view = client.view(f"{name}/")
    with client.lease() as lease, client.lease() as other:
        stored = {f"{lease.id:x}": 1, f"a/{lease.id:x}": 2, f"b/{lease.id:x}": 3, f"c{lease.id:x}": 4, "f" * 16: 5}
        for (key, value), options in zip(
            stored.items(), [{}, {"lease": other}, {"ttl": 600}, {"lease": lease}, {}], strict=True
        ):
            client.put(f"{name}/{key}", str(value), **options)
        assert dict(view) == dict(view.items()) == stored
        del view[f"a/{lease.id:x}"], view["f" * 16]
        assert len(view) == 3
        view.clear()
        assert names(client, name) == []


@pytest.mark.parametrize("ttl", [None, 600])
def test_clear_is_one_write_that_spares_the_tickets(client, name, holds, ttl):
    view, tickets = client.view(f"{name}/"), names(client, name)
    for key in "", "0", "g", "leader/x", "z":
        view.set(key, 1, ttl)
    before = client.put(f"{name}0", "beside")
    view.clear()
    assert names(client, name) == tickets
    assert client.range(prefix=f"{name}0").revision == before + 1


@pytest.mark.parametrize("ttl", [None, 600])
def test_clear_spares_a_lock_that_is_acquired_meanwhile(client, name, holds, ttl, monkeypatch):
    async def lock_first(store, request, *arguments):
        if request.failure and not late.locked():
            late.acquire()
        return await transact(store, request, *arguments)

    view, late, transact = client.view(f"{name}/"), client.lock(f"{name}/late"), RemoteStore.transact
    view.set("7", 1, ttl)
    monkeypatch.setattr(RemoteStore, "transact", lock_first)
    view.clear()
    assert len(names(client, name)) == 4
    late.release()


def test_clear_is_refused_if_there_are_too_many_tickets(client, name):
    view = client.view(f"{name}/")
    view["7"] = 1
    with client.lease() as lease:
        for number in range(128):
            client.put(f"{name}/{number}/{lease.id:x}", "", lease)
        with pytest.raises(NotApplied, match="128 keys of locks, too many to spare"):
            view.clear()
        assert (len(view), len(names(client, name))) == (1, 129)


def test_mirror_of_a_view_has_no_tickets(client, name, holds):
    view, changes = client.view(f"{name}/"), SimpleQueue()
    with view.mirror(lambda *change: changes.put(change)) as mirror, client.lock(f"{name}/late"):
        view["7"] = 1
        assert changes.get(timeout=30) == ("7", 1)
        assert dict(mirror) == {"7": 1}
        with client.mirror(f"{name}/") as plain:
            assert len(plain) == 5


async def test_view_for_asyncio_has_no_tickets(addresses, client, name, holds):
    tickets = names(client, name)
    async with AsyncClient(addresses) as own:
        view = own.view(f"{name}/")
        await view.set("7", 1)
        async with view.mirror() as mirror:
            assert dict(mirror) == dict(await view.items()) == {"7": 1}
        assert [*await view.keys()] == ["7"]
        assert (await view.get(tickets[0]), await view.delete(tickets[0])) == (None, False)
        await view.clear()
    assert names(client, name) == tickets
