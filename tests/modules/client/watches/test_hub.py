"""How the client's watches choose a member, and which of its messages they accept. The members are fakes that send what
a test tells them to."""

import asyncio
from collections import deque
from types import SimpleNamespace
from unittest.mock import Mock

import pytest

from raftkv.client.access.access import PLAIN
from raftkv.client.discovery.known_member import KnownMember
from raftkv.client.discovery.outage import Outage
from raftkv.client.errors import NotApplied
from raftkv.client.watches import hub as hub_module
from raftkv.client.watches.hub import RemoteWatcher, RemoteWatchHub
from raftkv.client.watches.stream import StreamEnded
from raftkv.wire.etcd import rpc_pb2 as rpc
from raftkv.wire.etcd.kv_pb2 import Event, KeyValue


class Store:
    """A cluster with two members."""

    def __init__(self, revision):
        self.revision = revision
        self.forbidden = None
        self.timeout = 10.0
        self.cluster = SimpleNamespace(
            worker=SimpleNamespace(at_end=deque(), is_over=False, refusal=lambda: None),
            search=SimpleNamespace(
                members=[KnownMember("a"), KnownMember("b")], leader=None, distance_s=0.0, log=Mock()
            ),
            access=PLAIN,
        )
        self.outage = Outage(self.cluster, lambda: None)

    async def range_for_watch(self, request):
        if request.key == self.forbidden:
            raise NotApplied("permission denied", "PERMISSION_DENIED")
        return rpc.RangeResponse(header=header(self.revision))


class Stream:
    """In the place of MemberStream. A member that `follows` responds to each question for its progress."""

    opened = asyncio.Queue()
    follows = True

    def __init__(self, address, open_stream):
        self.address = address
        self.requests = []
        self.revision = 0
        self._responses = asyncio.Queue()
        self.opened.put_nowait(self)

    def send(self, request):
        self.requests.append(request)
        if request.HasField("progress_request") and self.follows:
            self.say(watch_id=-1, revision=self.revision)

    def say(self, revision=10, cluster=1, **fields):
        self._responses.put_nowait(rpc.WatchResponse(header=header(revision, cluster), **fields))

    def tell(self, id, *revisions):
        self.say(watch_id=id, events=[Event(kv=KeyValue(key=b"k", mod_revision=revision)) for revision in revisions])

    async def receive(self):
        response = await self._responses.get()
        if response is None:
            raise StreamEnded
        return [response]

    def cancel(self, why=""):
        self._responses.put_nowait(None)

    @property
    def creations(self):
        return [request.create_request for request in self.requests if request.HasField("create_request")]


class Noting(RemoteWatcher):
    def __init__(self, next_revision):
        super().__init__(b"k", b"", next_revision)
        self.told = []

    def take(self, events):
        self.told += [event.kv.mod_revision for event in events]

    def fail(self, error):
        self.told.append(error)


def header(revision, cluster=1):
    return rpc.ResponseHeader(revision=revision, cluster_id=cluster)


@pytest.fixture
def run(monkeypatch):
    """Runs a test's coroutine, which gets a hub with one watcher from revision 5 on, and its first connection."""
    monkeypatch.setattr(hub_module, "MemberStream", Stream)
    monkeypatch.setattr(hub_module, "_STEP_S", 0.01)
    monkeypatch.setattr(hub_module, "_CHECK_S", 0.01)

    async def begin(test, revision):
        monkeypatch.setattr(Stream, "opened", asyncio.Queue())
        hub, watcher = RemoteWatchHub(Store(revision)), Noting(5)
        hub.add(watcher)
        await asyncio.wait_for(test(hub, watcher, await Stream.opened.get()), 20)

    return lambda test, revision=10: asyncio.run(begin(test, revision))


async def reconnect(stream):
    stream.cancel()
    return await Stream.opened.get()


def test_watch_continues_at_the_next_member_after_the_last_revision_received(run):
    async def test(hub, watcher, stream):
        assert stream.creations[0].start_revision == 5
        stream.tell(watcher.id, 6, 7, 7)
        following = await reconnect(stream)
        assert watcher.told == [6, 7, 7]
        assert following.address != stream.address
        assert following.creations[0].start_revision == 8

    run(test)


def test_running_watch_waits_at_the_limit_of_its_next_member(run):
    async def test(hub, watcher, stream):
        stream.say(watch_id=watcher.id, created=True)
        stream.tell(watcher.id, 10)
        following = await reconnect(stream)
        following.say(watch_id=-1, created=True, canceled=True, cancel_reason="too many watches at this member")
        while watcher.id and len(following.creations) < 2:
            await asyncio.sleep(0)
        assert (watcher.told, [each.start_revision for each in following.creations]) == ([10], [11, 11])

    run(test)


def test_watch_that_the_member_refuses_fails_alone(run):
    async def test(hub, watcher, stream):
        forbidden = Noting(3)
        hub.add(forbidden)
        stream.say(watch_id=watcher.id, created=True)
        denied = "rpc error: code = PermissionDenied desc = etcdserver: permission denied"
        stream.say(watch_id=-1, created=True, canceled=True, cancel_reason=denied)
        stream.tell(watcher.id, 6)
        while not (watcher.told and forbidden.told):
            await asyncio.sleep(0)
        assert watcher.told == [6]
        assert forbidden.told[0].code == "PERMISSION_DENIED"
        assert str(forbidden.told[0]).startswith("permission denied: the certificate's user may not read the key")

    run(test)


@pytest.mark.parametrize("is_allowed", [True, False])
def test_leader_decides_on_a_watch_that_a_follower_refuses(run, is_allowed):
    """The follower may not have applied the change of roles that allows the watch."""
    denied = {"watch_id": -1, "created": True, "canceled": True, "cancel_reason": "etcdserver: permission denied"}

    async def test(hub, watcher, stream):
        search = hub._store.cluster.search
        search.leader = KnownMember("leader")
        search.members += [KnownMember("c"), search.leader]
        stream.say(**denied)
        following = await Stream.opened.get()
        assert (following.address, watcher.told) == ("leader", [])
        following.say(**({"watch_id": watcher.id, "created": True} if is_allowed else denied))
        following.tell(watcher.id, 6)
        while not watcher.told:
            await asyncio.sleep(0)
        assert watcher.told == [6] if is_allowed else watcher.told[0].code == "PERMISSION_DENIED"

    run(test)


def test_watch_without_permission_fails_alone_when_the_login_is_checked(run, monkeypatch):
    async def test(hub, watcher, stream):
        other = Noting(5)
        other.key = b"other"
        hub.add(other)
        hub._store.forbidden = watcher.key
        hub._store.cluster.access = SimpleNamespace(login=True, open=None)
        following = await reconnect(stream)
        assert [error.code for error in watcher.told] == ["PERMISSION_DENIED"]
        assert [creation.key for creation in following.creations] == [b"other"]
        assert other.told == []

    monkeypatch.setattr(Stream, "follows", False)  # the hub checks the login after a connection without a response
    run(test)


def test_progress_applies_only_to_watches_that_the_member_has_confirmed(run):
    async def test(hub, watcher, stream):
        stream.follows = False
        late = Noting(3)
        stream.say(watch_id=watcher.id, created=True)
        hub.add(late)
        stream.say(watch_id=-1, revision=9)
        following = await reconnect(stream)
        assert {creation.start_revision for creation in following.creations} == {10, 3}

    run(test)


def test_watch_leaves_a_member_that_lags_behind_the_leader(run):
    async def test(hub, watcher, stream):
        stream.revision = 9
        stream.say(watch_id=watcher.id, created=True)
        assert (await Stream.opened.get()).address != stream.address

    run(test)


def test_watch_leaves_a_member_that_does_not_respond_even_if_no_key_changes(run):
    async def test(hub, watcher, stream):
        stream.follows = False
        stream.say(watch_id=watcher.id, created=True)
        assert (await Stream.opened.get()).address != stream.address

    run(test, revision=4)


def test_watch_stays_at_a_member_that_follows_the_leader(run):
    async def test(hub, watcher, stream):
        stream.revision = 10
        stream.say(watch_id=watcher.id, created=True)
        while watcher.confirmed_at < 0 or len(stream.requests) < 50:
            await asyncio.sleep(0.001)
        assert Stream.opened.empty()

    run(test)


def test_watch_stays_at_a_member_that_is_busy_sending_old_changes(run):
    async def test(hub, watcher, stream):
        stream.follows = False
        for revision in range(5, 100):
            stream.tell(watcher.id, revision)
            await asyncio.sleep(0.005)
        assert Stream.opened.empty()

    run(test, revision=1000)


def test_events_from_another_cluster_are_ignored(run):
    async def test(hub, watcher, stream):
        stream.say(watch_id=watcher.id, cluster=2, events=[Event(kv=KeyValue(key=b"k", mod_revision=6))])
        assert (await Stream.opened.get()).address != stream.address
        assert watcher.told == []

    run(test)


def test_closed_watch_gets_no_events(run):
    async def test(hub, watcher, stream):
        id = watcher.id
        hub.remove(watcher)
        stream.tell(id, 6)
        hub.add(watcher)
        stream.tell(watcher.id, 7)
        while not watcher.told:
            await asyncio.sleep(0.001)
        assert watcher.told == [7]

    run(test)


def test_watch_that_begins_while_the_client_closes_is_cancelled():
    async def main():
        store, watcher = Store(10), Noting(5)
        hub = RemoteWatchHub(store)
        for tell in store.cluster.worker.at_end:
            tell()
        hub.add(watcher)
        while not watcher.told:
            await asyncio.sleep(0)
        return watcher.told

    assert [error.code for error in asyncio.run(asyncio.wait_for(main(), 60))] == ["CANCELLED"]
