"""Calls that read a whole prefix from a node whose memory is too small for the response."""

import asyncio
from dataclasses import replace

import pytest

from raftkv import AsyncClient, Client, NotApplied
from raftkv.client.store import RemoteStore
from raftkv.core.replica.headroom import Headroom
from raftkv.server.config.fields import MIB
from tests.support.etcd_calls import Calls
from tests.support.nodes import QUICK, Members

# The first pages have small values, so that a later page is refused too.
PAGES = {b"pages/%03d" % n: bytes([n]) * (10 if n < 20 else 100_000) for n in range(45)}
AS_IS = bytes, bytes
IN_VIEW = {key.decode().removeprefix("pages/"): value for key, value in PAGES.items()}


@pytest.fixture
def address(tmp_path, monkeypatch):
    monkeypatch.setattr(Headroom, "free_memory", 0)
    members = Members(tmp_path, 1, replace(QUICK, max_unsent_bytes=MIB))
    members.start()
    yield members.addresses[1]
    members.close()


@pytest.fixture
def client(address):
    with Client(address, timeout=30) as client:
        for future in [client.set_async(key, value) for key, value in {**PAGES, b"pages0": b"outside"}.items()]:
            future.result()
        with pytest.raises(NotApplied, match="does not fit into the member's memory"):
            client.range(prefix="pages/")
        yield client


def after_first_page(monkeypatch, method, action):
    """Call `action` before the first read of a further page."""
    original, actions = getattr(RemoteStore, method), [action]

    async def read(store, request):
        if request.revision and actions:
            actions.pop()()
        return await original(store, request)

    monkeypatch.setattr(RemoteStore, method, read)


def test_mirrors_and_views_get_all_keys(client, address):
    async def with_asyncio():
        async with AsyncClient(address, timeout=30) as other, other.mirror("pages/") as mirror:
            return dict(mirror.items()), dict(await other.view("pages/", AS_IS).items())

    assert asyncio.run(with_asyncio()) == (PAGES, IN_VIEW)
    assert dict(client.view("pages/", AS_IS).items()) == IN_VIEW
    assert client.items("pages/", limit=40) == [*PAGES.items()][:40]
    with client.mirror("pages/") as mirror:
        assert dict(mirror.items()) == PAGES


def test_iteration_gets_more_keys_than_a_response_holds(client):
    names = [f"{n:01000}" for n in range(1100)]
    for future in [client.set_async(f"long/{name}", "1") for name in names]:
        future.result()
    assert [*client.view("long/")] == names


def test_all_pages_have_the_revision_of_the_first(client, monkeypatch):
    after_first_page(monkeypatch, "range", lambda: client.delete("pages/044"))
    assert dict(client.items("pages/")) == PAGES
    assert client.get("pages/044") is None


def test_a_mirror_gets_the_changes_between_its_pages(client, address, monkeypatch):
    with Client(address, timeout=30) as other:
        after_first_page(monkeypatch, "range_for_watch", lambda: other.set("pages/000", "new"))
        with client.mirror("pages/") as mirror:
            mirror.refresh()
            assert dict(mirror.items()) == {**PAGES, b"pages/000": b"new"}


def test_the_read_begins_again_after_a_compaction(client, address, monkeypatch):
    def compact():
        with Calls(address) as calls:
            calls.KV.Compact(revision=client.put("pages/000", "new"))

    after_first_page(monkeypatch, "range", compact)
    assert dict(client.items("pages/")) == {**PAGES, b"pages/000": b"new"}


def test_a_watch_with_state_reads_it_in_pages_when_its_revision_is_compacted(client, address):
    with Calls(address) as calls:
        calls.KV.Compact(revision=client.put("other", "1"))
    with client.watch(prefix="pages/", revision=2, state=True) as watch:
        assert watch.next(30).kind == "reset"
        assert {(event := watch.next(30)).key: event.value for _ in PAGES} == PAGES
