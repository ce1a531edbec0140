"""Serves many watches of a client on one connection to one member, and switches to another member when that one fails.

Each watcher stores the first revision whose events it has not received. The next member begins there, so no event is
lost or repeated. While the keys do not change, progress responses increase this revision. Otherwise the watcher of a
key that rarely changes would keep an old revision. Once that is compacted, the next member would refuse the watch.

A member may be partitioned or paused while its connection stays open. So every `_CHECK_S` seconds, the hub asks the
leader for the current revision, and checks that the member has sent all events up to this revision. If
these checks fail for long, the hub logs that. If the cluster has been replaced, it ends the watches with an error.
"""

import logging
import math
from collections import deque
from collections.abc import Awaitable, Callable, Iterable
from contextlib import suppress
from typing import Final
from weakref import WeakMethod

from raftkv.client.discovery.outage import STALL
from raftkv.client.discovery.race import TimeoutBackoff
from raftkv.client.discovery.routes import may_be_relayed, watch_address
from raftkv.client.discovery.search import Backoff
from raftkv.client.errors import Compacted, Error, NotApplied
from raftkv.client.failures import IF_REPLACED, OTHER_CLUSTER, Cause, FailureKind, kind_of, plain, received_error
from raftkv.client.keys.scan import exceeds_memory, read_in_pages
from raftkv.client.runtime.background import poll
from raftkv.client.runtime.clock import now
from raftkv.client.runtime.tasks import Signal, Task, current_scheduler, sleep, spawn
from raftkv.client.store import RemoteStore
from raftkv.client.watches.restored import store_for_restored
from raftkv.client.watches.stream import MemberStream, StreamEnded, race_streams
from raftkv.common.protocol.key_ranges import describe_keys, quoted
from raftkv.common.protocol.operations import DENIED
from raftkv.wire.etcd import rpc_pb2 as rpc
from raftkv.wire.etcd.kv_pb2 import Event

_LOG: Final = logging.getLogger(__name__)
_CHECK_S: Final = 2.0
_STALE_S: Final = 10.0
"""If no check succeeds for this long, the hub logs a warning."""
_STEP_S: Final = 0.25
_STEPS: Final = 8
"""To check a member, the hub asks for its progress every `_STEP_S` seconds. After this many requests in a row without
progress, it switches to another member. It counts requests instead of time, because the event loop may have been
blocked meanwhile."""
_MAX_SKIPS: Final = 12
"""The most times that the hub reconnects at once because a load balancer has again chosen a member that failed a check
and still lags. The count begins anew when the hub reaches another member. It is limited because there may be no other
member."""
_RETRIES_PER_STEP: Final = 32
"""The most watches that the hub tries to create again in each step, of those that a member has refused because of its
limit."""
_IDLE_S: Final = 30.0
"""How long the connection stays open without watches."""
_FIRST_KEY: Final = b"\0"
_PAUSE_S: Final = 0.002
"""The pause at the end of `ask_progress`, whose caller may ask again at once."""
_ALL: Final = -1
"""The watch id in a response that is for all watches of the connection."""
_PROGRESS: Final = rpc.WatchRequest(progress_request=rpc.WatchProgressRequest())


class Replaced(NotApplied):
    """The cluster was restored or rolled back, so the revisions that a watcher has seen are no longer valid."""


class RemoteWatcher:
    """One watch of a key or a range. The hub calls the methods in its `Scheduler`, so they must not block."""

    def __init__(
        self, key: bytes, end: bytes, next_revision: int, with_previous: bool = False, no_puts: bool = False
    ) -> None:
        self.key = key
        self.end = end
        """The exclusive end of the range, as in a request of etcd's API. Empty for the single key `key`."""
        self.next_revision = next_revision
        """The first revision whose events the watcher has not received."""
        self.id = 0
        """The id on the current connection; 0: the hub does not serve this watcher."""
        self.cluster_id = 0
        """The cluster to which `next_revision` belongs; 0: the hub's present one."""
        self.is_created = False
        """Whether the member on the current connection has confirmed the watch."""
        self.was_created = False
        """Whether any member has confirmed the watch. Such a watch waits instead of failing when a member is at its
        limit of watches. Without this rule, any reconnection could end a running watch."""
        self.needs_leader = False
        """Whether a follower has refused the watch. The follower may lack the latest change of users or roles, so the
        hub asks the leader."""
        self.confirmed_at = float("-inf")
        """The watcher has received all changes that were acknowledged before this time (clock.now)."""
        self._with_previous = with_previous
        self._no_puts = no_puts

    def request(self) -> rpc.WatchRequest:
        """Return the request that creates the watch."""
        return rpc.WatchRequest(
            create_request=rpc.WatchCreateRequest(
                key=self.key,
                range_end=self.end,
                start_revision=self.next_revision,
                filters=[rpc.WatchCreateRequest.NOPUT] if self._no_puts else [],
                prev_kv=self._with_previous,
                watch_id=self.id,
            )
        )

    def take(self, events: Iterable[Event]) -> None:
        """Process the next changes. All changes of a revision come in the same call."""
        raise NotImplementedError

    def fail(self, error: Error) -> None:
        """Process the error with which the watch has ended: Compacted, Replaced, or NotApplied if the member refuses
        the watch, the client can't log in, or the client is closed."""
        raise NotImplementedError


class RemoteWatchHub:
    """The watches that share a connection. They belong to the `Scheduler` (tasks.py) that creates the hub."""

    def __init__(self, store: RemoteStore, prefers_leader: bool = False) -> None:
        """`prefers_leader`: use the leader if possible, because it applies changes first. By default any member is
        used, so that the leader does not have to serve thousands of watches."""
        self._store = store
        """That of the client, until the hub follows a restored cluster."""
        self._prefers_leader = prefers_leader
        self._scheduler = current_scheduler()
        self._watchers: dict[int, RemoteWatcher] = {}
        """Id -> watcher."""
        self._last_id = 0
        self._asked: deque[int] = deque()
        """The ids of the watchers that the member has to create, in the order in which it responds."""
        self._at_limit: deque[int] = deque()
        """The ids of the watchers that wait until the member is below its limit of watches."""
        self._stream: MemberStream | None = None
        self._task: Task | None = None
        self.cluster_id = 0
        """The cluster's id in etcd's API; 0: not known yet."""
        self._backoff = TimeoutBackoff()
        """Its factor multiplies `_STEPS`, because a member may need a long time to search its history."""
        self._is_heard = False
        """The member has responded since this was last set to False."""
        self._has_moved = False
        """The member has created a watch or sent events since this was last set to False."""
        self._news = Signal()
        """Set when the member has responded."""
        self._confirmed_at = 0.0
        """When the last successful check began (clock.now)."""
        self._member_id = 0
        """The member that has served the watches last."""
        self._missed_revisions: dict[int, int] = {}
        """A member's id -> the revision for which a check has waited in vain."""
        self._skips_left = 0
        self._has_reported_outage = False
        self.worker = store.cluster.worker
        client_ended = WeakMethod(self._client_ended)  # else `at_end` would keep a client alive that is never closed
        self._at_end = lambda: (end := client_ended()) and end()
        self.worker.at_end.append(self._at_end)

    @property
    def timeout(self) -> float:
        return self._store.timeout

    async def read(self, request: rpc.RangeRequest, retry_until_leader: bool = False) -> rpc.RangeResponse:
        """Read keys. `retry_until_leader`: repeat the read until there is a leader. Raises NotApplied."""
        if retry_until_leader:
            return await self._retry_in_outage(lambda: self.read(request))
        outage = self._store.outage
        try:
            response = await self._store.range_for_watch(request)
        except NotApplied as error:
            if replaced := self._replaced():
                self._end_all(replaced)
            if self._prefers_leader and outage.is_transient(error):  # else `_warn_while_stale` logs the outage
                self._has_reported_outage = True
                outage.begin(error)
            raise
        if self._has_reported_outage:
            self._has_reported_outage = False
            outage.end()
        before = self.cluster_id
        self.cluster_id = response.header.cluster_id
        if before not in (0, self.cluster_id):
            self._end_all(_other_cluster())
        return response

    async def read_state(self, request: rpc.RangeRequest, retry_until_leader: bool) -> rpc.RangeResponse:
        """Like `read`, for a range that may be too large for one response."""

        async def attempt() -> rpc.RangeResponse:
            try:
                return await self.read(request)
            except NotApplied as error:
                if not exceeds_memory(error):
                    raise
            return await read_in_pages(self.read, request, math.inf if retry_until_leader else self.timeout)

        return await (self._retry_in_outage(attempt) if retry_until_leader else attempt())

    async def _retry_in_outage(self, read: Callable[[], Awaitable[rpc.RangeResponse]]) -> rpc.RangeResponse:
        """Like `Outage.retry`, but never switch the client to a restored cluster."""
        backoff = Backoff()
        while True:
            try:
                response = await read()
            except Error as error:
                await self._store.outage.pause(error, backoff, self._follow_restore)
            else:
                self._store.outage.end()
                return response

    def _follow_restore(self) -> None:
        if not self._prefers_leader:  # else the watches are those of locks and schedules, and stay with the client
            self._store = store_for_restored(self._store)

    async def revision(self, key: bytes, retry_until_leader: bool = False) -> int:
        """Return the cluster's current revision, which includes all changes acknowledged before. `key` is one that the
        client's user may read; its value does not matter. Raises NotApplied."""
        return (await self.read(rpc.RangeRequest(key=key, count_only=True), retry_until_leader)).header.revision

    def add(self, watcher: RemoteWatcher) -> None:
        """Serve a watcher from its `next_revision` on."""
        if self.worker.is_over:
            watcher.fail(_closed())
            return
        # The cluster was restored while the hub was not serving this watcher.
        if watcher.cluster_id not in (0, self.cluster_id):
            watcher.fail(_other_cluster())
            return
        self._last_id += 1
        watcher.id = self._last_id
        self._watchers[watcher.id] = watcher
        if self._stream is not None:
            self._create(self._stream, watcher)
        if self._task is None:
            self._task = spawn(self._run())

    def remove(self, watcher: RemoteWatcher) -> None:
        """Stop serving a watcher. It may be added again."""
        if self._watchers.pop(watcher.id, None) and self._stream is not None:
            self._stream.send(rpc.WatchRequest(cancel_request=rpc.WatchCancelRequest(watch_id=watcher.id)))
        watcher.id = 0

    async def ask_progress(self) -> None:
        """Ask the member for its progress, and wait a moment for the response."""
        if self._stream is not None:
            self._stream.send(_PROGRESS)
        self._news.clear()
        await self._news.wait(_STEP_S)
        await sleep(_PAUSE_S)

    def _any_key(self) -> bytes:
        """Return a key that the client may read: a watched one, or an arbitrary key if none is watched."""
        return next((watcher.key for watcher in self._watchers.values()), _FIRST_KEY)

    def _client_ended(self) -> None:
        """End all watches, because the client has been closed. Any thread may call this."""
        self._scheduler.call_soon(self._close)
        if self._scheduler.is_closed() and self._stream is not None:
            self._stream.cancel()

    def discard(self) -> None:
        """Free the resources of a hub whose event loop has been closed."""
        with suppress(ValueError):  # the client has been closed
            self.worker.at_end.remove(self._at_end)
        self._client_ended()

    def _close(self) -> None:
        self._end_all(_closed())  # `_run` does not do this if it is cancelled before its first step
        if self._task is not None:
            self._task.cancel()

    def _end_all(self, error: Error) -> None:
        for watcher in [*self._watchers.values()]:
            self.remove(watcher)
            watcher.fail(error)

    # ---- the connection ----------------------------------------------------------------------------------------------

    async def _run(self) -> None:
        """Keep a connection to some member while there are watchers."""
        error = _closed()
        warning = None if self._prefers_leader else spawn(self._warn_while_stale())
        try:
            if not self.cluster_id:
                await self._check_login()
            tried: set[str] = set()
            pauses = Backoff()
            while self._watchers:
                search = self._store.cluster.search
                is_retry = bool(tried)
                of_leader = self._prefers_leader or any(watcher.needs_leader for watcher in self._watchers.values())
                address = watch_address(search.members, search.leader, tried, of_leader=of_leader)
                tried.add(address)
                if has_served := await self._serve(address, is_retry):
                    tried = {address}
                    pauses = Backoff()
                needs_leader = self._prefers_leader and not has_served
                if self._store.cluster.access.login is not None and not has_served:
                    await self._check_login()
                elif self._watchers and (needs_leader or may_be_relayed(search.members, search.leader)):
                    # This waits for a leader, and logs an outage. If all clients reconnect at once, it also lets their
                    # renewals go before their watches.
                    await self._revision_now()
                await sleep(pauses.next_seconds())
        except NotApplied as refusal:
            error = refusal
        finally:
            self._task = None
            if warning is not None:
                warning.cancel()
            self._end_all(error)

    async def _warn_while_stale(self) -> None:
        self._confirmed_at = now()
        has_warned = False
        while True:
            slept_at = now()
            await sleep(_CHECK_S)
            age = now() - self._confirmed_at if self._watchers else 0.0
            if age > _STALE_S and not has_warned:
                text = "raftkv: watches and mirrors may be out of date: the cluster has not confirmed them for %.0f s"
                is_stalled = now() - slept_at > _STALE_S / 2
                _LOG.warning(text + "%s", age, f"; {STALL}" if is_stalled else "")
            elif age <= _STALE_S and has_warned and self._watchers:
                _LOG.warning("raftkv: watches and mirrors are current again")
            has_warned = age > _STALE_S

    async def _check_login(self) -> None:
        """Read the key of a watch. This also finds out the cluster's id. Raises NotApplied if the password is wrong. A
        watch whose key the user may no longer read fails alone."""
        while self._watchers:
            watcher = next(iter(self._watchers.values()))
            try:
                await self.revision(watcher.key, retry_until_leader=True)
                return
            except NotApplied as error:
                if error.code != "PERMISSION_DENIED":
                    raise
                if watcher.id:  # else it was removed meanwhile
                    self.remove(watcher)
                    watcher.fail(error)

    async def _connect(self, address: str, is_retry: bool) -> MemberStream:
        """Open a watch stream to the address. Raises StreamEnded.

        If the address seems to be a load balancer, which may choose a hung member, open further streams until one gets
        a response, and return that one.
        """
        cluster = self._store.cluster
        cluster.search.log.add("%s: connecting for %d watches", address, len(self._watchers))
        for member in cluster.search.members:
            if member.address == address and member.may_be_shared and (is_retry or member.is_shared):
                return await race_streams(address, cluster.access.open, member.response_s, self._any_key())
        return MemberStream(address, cluster.access.open)

    async def _serve(self, address: str, is_retry: bool) -> bool:
        """Serve the watchers from one member until the connection ends. Returns whether the member has responded."""
        has_served = False
        checks: list[Task] = []
        try:
            stream = self._stream = await self._connect(address, is_retry)
            self._asked.clear()
            self._at_limit.clear()
            for watcher in self._watchers.values():
                self._create(stream, watcher)
            checks.append(spawn(self._check(stream)))
            if self._prefers_leader:
                checks.append(spawn(self._follow_leader(stream)))
            while True:
                for response in await stream.receive():
                    if not has_served:
                        self._accept_member(response.header)
                    if response.header.cluster_id != self.cluster_id:
                        stream.cancel()
                        await self._revision_now()  # ends the watches if the cluster has been replaced
                        return False
                    self._take(response, address)
                    has_served = True
                self._news.set()
        except StreamEnded as ended:
            self._store.cluster.search.log.add("%s: the connection for watches has ended: %s", address, str(ended))
            return has_served
        finally:
            for check in checks:
                check.cancel()
            if self._stream is not None:
                self._stream.cancel()
            self._stream = None

    def _accept_member(self, header: rpc.ResponseHeader) -> None:
        """Check the first response of a connection. Raises StreamEnded if the member is known to lag."""
        if self._skips_left and header.revision < self._missed_revisions.get(header.member_id, 0):
            self._skips_left -= 1
            raise StreamEnded("the member still lags behind the leader")
        if header.member_id != self._member_id:
            self._member_id = header.member_id
            self._skips_left = _MAX_SKIPS

    def _create(self, stream: MemberStream, watcher: RemoteWatcher) -> None:
        watcher.is_created = False
        stream.send(watcher.request())
        self._asked.append(watcher.id)

    def _retry_at_limit(self, stream: MemberStream) -> None:
        for _ in range(min(len(self._at_limit), _RETRIES_PER_STEP)):
            if (watcher := self._watchers.get(self._at_limit.popleft())) is not None:
                self._create(stream, watcher)

    def _take(self, response: rpc.WatchResponse, address: str) -> None:
        self._is_heard = True
        id = response.watch_id
        if response.created and self._asked:
            id = self._asked.popleft()  # a response that refuses the watch does not have its id
        watcher = self._watchers.get(id)
        if id == _ALL:
            for each in self._watchers.values():
                if each.is_created:  # else the response does not concern it
                    each.next_revision = max(each.next_revision, response.header.revision + 1)
        elif watcher is None:
            return  # it has been removed
        elif response.created and not response.canceled:
            watcher.is_created = watcher.was_created = self._has_moved = True
            watcher.needs_leader = False
        elif response.canceled and self._store.cluster.access.renew_token(response.cancel_reason):
            raise StreamEnded("the token has expired")  # the next stream gets a new one
        elif response.created and watcher.was_created and kind_of(response.cancel_reason) is FailureKind.WATCH_LIMIT:
            # If the watcher falls behind while it waits, `_check` switches to another member.
            self._at_limit.append(id)
        elif response.created and not (response.compact_revision or watcher.needs_leader) and self._follows(address):
            watcher.needs_leader = True
            raise StreamEnded("a follower has refused a watch")
        elif response.canceled:
            del self._watchers[watcher.id]
            watcher.id = 0
            revision = response.compact_revision
            watcher.fail(Compacted(revision) if revision else self._refusal(watcher, response.cancel_reason))
        elif response.events:
            self._has_moved = True
            self._backoff.reset()
            watcher.next_revision = response.events[-1].kv.mod_revision + 1
            watcher.take(response.events)

    def _follows(self, address: str) -> bool:
        """Whether this address leads to a follower. A plain address counts as a follower's even if the client reaches
        the leader through the `RelayAddress` with the same host and port."""
        leader = self._store.cluster.search.leader
        return leader is not None and (leader.address != address or type(leader.address) is not type(address))

    def _refusal(self, watcher: RemoteWatcher, reason: str) -> Error:
        if kind_of(reason) is FailureKind.WATCH_LIMIT:
            return received_error(NotApplied, "RESOURCE_EXHAUSTED", reason, "")
        if kind_of(reason) is not FailureKind.DENIED:
            return received_error(NotApplied, "FAILED_PRECONDITION", plain(reason), "")
        user = self._store.cluster.access.arguments.get("user")  # etcd's text names neither the user nor the keys
        who = f"user {quoted(user.encode())}" if user else "the certificate's user"
        text = f"{DENIED}: {who} may not read {describe_keys(watcher.key, watcher.end)}"
        return received_error(NotApplied, "PERMISSION_DENIED", text, "")

    # ---- checks of the member ----------------------------------------------------------------------------------------

    async def _check(self, stream: MemberStream) -> None:
        """Close the connection if the member hangs or lags behind the leader, or after `_IDLE_S` without watches."""
        needed_at = now()
        while True:
            began = now()
            if self._watchers:
                needed_at = began
                if not await self._is_current(stream, began):
                    stream.cancel("the member does not follow the leader")
                    return
                self._backoff.reset()
            elif began - needed_at > _IDLE_S:
                stream.cancel("not needed")
                return
            else:
                self._confirmed_at = began
            await sleep(_CHECK_S)

    async def _follow_leader(self, stream: MemberStream) -> None:
        """Close the connection when there is a new leader, unless the connection is to that member."""
        search = self._store.cluster.search
        first = search.leader

        def check(has_changed: Signal) -> None:
            if search.leader is not first and self._follows(stream.address):
                has_changed.set()

        await poll(check, _STEP_S)
        stream.cancel("another member leads")

    async def _is_current(self, stream: MemberStream, began: float) -> bool:
        """Whether the member has sent all watchers the changes that were acknowledged before `began`. If there is no
        leader to ask for the revision, it is enough that the member responds."""
        asking = spawn(self._revision_now())
        search = self._store.cluster.search
        steps = revision = 0
        try:
            while steps < self._backoff.factor * _STEPS + search.distance_s // _STEP_S and self._watchers:
                self._is_heard = self._has_moved = False
                self._retry_at_limit(stream)
                stream.send(_PROGRESS)
                await sleep(_STEP_S)
                if not asking.ended.is_set():  # the read may have to wait for a new leader
                    steps = 0 if self._is_heard else steps + 1
                    continue
                revision = await asking.result()
                if self._is_heard and all(watcher.next_revision > revision for watcher in self._watchers.values()):
                    for watcher in self._watchers.values() if revision else ():
                        watcher.confirmed_at = self._confirmed_at = began
                    return True
                steps = 0 if self._has_moved else steps + 1
            if any(watcher.is_created for watcher in self._watchers.values()):
                self._missed_revisions[self._member_id] = revision
                self._backoff.on_silence()
            return not self._watchers
        finally:
            asking.cancel()

    async def _revision_now(self) -> int:
        """Return the current revision, or 0 if the read fails: there is probably no leader, and so no new revision.
        Ends the watches that would wait in vain, because the cluster or its data have been replaced."""
        seen = {watcher: watcher.next_revision - 1 for watcher in self._watchers.values()}
        try:
            revision = await self.revision(self._any_key())
        except NotApplied:
            return 0
        for watcher, last in seen.items():
            if last > revision and watcher.id:
                self.remove(watcher)
                text = f"the cluster has gone back from revision {last} to {revision}: its data have been replaced"
                watcher.fail(Replaced(f"{text}; begin the watch anew", "DATA_LOSS"))
        return revision

    def _replaced(self) -> Replaced | None:
        """The error for all watches if only members of another cluster respond, as after a restore from a backup."""
        members = self._store.cluster.search.members
        foreign = next((member for member in members if member.failure.kind is Cause.OTHER_CLUSTER), None)
        if foreign is not None and all(member.error for member in members):
            text = f"{foreign.address} {OTHER_CLUSTER} now: {IF_REPLACED} or create a new client"
            return Replaced(text, "FAILED_PRECONDITION")
        return None


def _other_cluster() -> Replaced:
    text = "the cluster was replaced, as by a restore from a backup; begin the watch anew"
    return Replaced(text, "FAILED_PRECONDITION")


def _closed() -> NotApplied:
    return NotApplied("the client is closed", "CANCELLED")


def hub_of(store: RemoteStore, prefers_leader: bool = False) -> RemoteWatchHub:
    """Return the hub that a client's watches share in this event loop, or on the background thread. With
    `prefers_leader`, return a second one, for watches that the leader should serve."""
    store.renew()
    if (key := (current_scheduler(), prefers_leader)) not in store.hubs:
        for other in store.hubs.copy():
            if other[0].is_closed() and (unused := store.hubs.pop(other, None)):
                unused.discard()
        store.hubs[key] = RemoteWatchHub(store, prefers_leader)
    hub: RemoteWatchHub = store.hubs[key]
    return hub
