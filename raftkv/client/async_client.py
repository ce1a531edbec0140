"""The client library for asyncio.

Like `Client`, it passes its calls to a `Pipeline` (pipeline.py). They are sent by the event loop or by the client's
threads. These threads receive all answers, and the event loop never waits for a thread. Answers that arrive together
are passed to the loop with one wake-up. If a task is cancelled, the client gives up its call.
"""

from __future__ import annotations

import asyncio
import os
import time
from collections import deque
from collections.abc import Iterable
from contextlib import suppress
from types import TracebackType
from typing import TYPE_CHECKING, Any, Final, TypeVar, overload

from raftkv.client.access.access import Access, FilePath, make_access
from raftkv.client.administration import Administration, ClusterMember, NodeStatus
from raftkv.client.arguments import as_bytes, checked_addresses, checked_key, checked_timeout, encoded_amount
from raftkv.client.client import forget
from raftkv.client.cluster import Cluster
from raftkv.client.coordination.methods import AsyncCoordinationMethods
from raftkv.client.errors import Error, NotApplied
from raftkv.client.keys.methods import AsyncKeyMethods
from raftkv.client.keys.transactions import Absent, Put
from raftkv.client.pipeline.calls import GET, KEYS, Call
from raftkv.client.pipeline.pipeline import Pipeline
from raftkv.client.threads import in_thread
from raftkv.client.watches.methods import AsyncWatchMethods
from raftkv.protocol.operations import Code

if TYPE_CHECKING:
    from raftkv.client.backup_file import BackupInfo, Progress
    from raftkv.client.users import AsyncUsers

T = TypeVar("T")

__all__ = ["AsyncClient"]


_OTHER_LOOP: Final = "FAILED_PRECONDITION", "a client belongs to one event loop: create another client for this loop"
_ROUND_S: Final = 0.05
"""If `_send` has not run this long after it was scheduled, the next call schedules it again."""


class AsyncClient(AsyncKeyMethods, AsyncCoordinationMethods, AsyncWatchMethods):
    """A connection to the cluster, for the tasks of one event loop.

        async with AsyncClient(["127.0.0.1:50051"]) as client:
            await client.set("key", "value")

    Methods, arguments and errors are those of `Client`. Writes are applied in the order in which the calls began. If a
    task is cancelled, its call may have been applied all the same.
    """

    def __init__(
        self,
        addresses: str | Iterable[str] | None = None,
        timeout: float = 10.0,
        *,
        ca: FilePath | None = None,
        cert: FilePath | None = None,
        key: FilePath | None = None,
        tls: bool = False,
        user: str | None = None,
        password: FilePath | None = None,
        transport: str | None = None,
    ) -> None:
        """The arguments are those of `Client`."""
        self._timeout = checked_timeout(timeout)
        self._addresses, is_secure = checked_addresses(addresses)
        access = make_access(
            ca=ca, cert=cert, key=key, tls=tls or is_secure, user=user, password=password, transport=transport
        )
        self._open(access, None)

    def _open(self, access: Access, before: Cluster | None) -> None:
        cluster = Cluster(self._addresses, self._timeout, access, before)
        self._outcomes = _Outcomes()
        self._pipeline = Pipeline(cluster, self._outcomes.hand_over)
        self._sends_until = 0.0
        """If `_send` is scheduled, it should run before this time (time.monotonic); otherwise 0. A call after this time
        schedules it again, since an exception (Ctrl-C) may have stopped the loop before it ran."""
        self._reset_tools(cluster)
        self._cluster = cluster

    @property
    def _administration(self) -> Administration:
        self._renew()
        return Administration(self._cluster)

    def __del__(self) -> None:
        forget(self, getattr(self, "_pipeline", None))

    async def __aenter__(self) -> AsyncClient:
        return self

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, traceback: TracebackType | None
    ) -> None:
        """Close the client. If the block ended without an exception, wait for the calls of other tasks first."""
        try:
            if kind is None:
                await asyncio.sleep(0)  # lets tasks that were just created begin their calls
                await self._wait_for_calls()
        finally:
            await self.close()

    async def set(self, key: str | bytes, value: str | bytes, ttl: int | None = None) -> None:
        """Set the key to this value. With `ttl`, the key is deleted after so many seconds."""
        if ttl is None:
            await self._call(Code.SET, as_bytes("key", key), as_bytes("value", value))
        else:
            await self.put(key, value, ttl=ttl)

    @overload
    async def get(self, key: str | bytes) -> bytes | None: ...

    @overload
    async def get(self, key: str | bytes, default: T) -> bytes | T: ...

    async def get(self, key: str | bytes, default: object = None) -> object:
        """Return the key's value, or `default` if there is no such key. Linearizable."""
        value = await self._call(GET, checked_key(key))
        return default if value is None else value

    async def incr(self, key: str | bytes, amount: int = 1) -> int:
        """Add `amount`, which may be negative, to the key's value, and return the result. The value is a decimal number
        that fits into 64 bits; a missing key counts as 0. The key keeps its time to live."""
        return int(await self._call(Code.INCREMENT, as_bytes("key", key), encoded_amount(amount)))

    async def delete(self, key: str | bytes) -> bool:
        """Delete the key. Returns whether it existed. `Delete(prefix=...)` in a `transaction` deletes several keys."""
        return bool(await self._call(Code.DELETE, as_bytes("key", key)))

    async def set_if_absent(self, key: str | bytes, value: str | bytes, ttl: int | None = None) -> bool:
        """Set the key to this value if it does not exist. Returns whether it was set. `ttl` is as for `set`."""
        if ttl is not None:
            return bool(await self.transaction(Absent(key), Put(key, value, ttl=ttl)))
        return bool(await self._call(Code.SET_IF_ABSENT, as_bytes("key", key), as_bytes("value", value)))

    async def compare_and_set(self, key: str | bytes, expected: str | bytes, new: str | bytes) -> bool:
        """Set the key to `new` if it exists and has the value `expected`. Returns whether it was set."""
        key, expected, new = as_bytes("key", key), as_bytes("expected", expected), as_bytes("new", new)
        return bool(await self._call(Code.COMPARE_AND_SET, key, new, expected))

    async def keys(self, prefix: str | bytes = b"") -> list[bytes]:
        """The keys that begin with `prefix`, sorted. Linearizable."""
        keys: list[bytes] = await self._call(KEYS, as_bytes("prefix", prefix))
        return keys

    async def status(self) -> list[NodeStatus]:
        """A row for every member, as `Client.status`."""
        return await in_thread(self._administration.status)

    async def members(self) -> list[ClusterMember]:
        """The members of the cluster, as `Client.members`."""
        return await in_thread(self._administration.members)

    async def add_member(self, member: int, address: str) -> None:
        """Add a member, or change its address, as `Client.add_member`."""
        await in_thread(self._administration.add_member, member, address)

    async def remove_member(self, member: int) -> None:
        """Remove a member, as `Client.remove_member`."""
        await in_thread(self._administration.remove_member, member)

    async def transfer_leadership(self, target: int | None = None) -> int:
        """As `Client.transfer_leadership`."""
        return await in_thread(self._administration.transfer_leadership, target)

    async def backup(self, path: str | os.PathLike[str], progress: Progress = lambda done, size: None) -> BackupInfo:
        """Write the state of the cluster to a new file, as `Client.backup`. The event loop calls `progress`. If the
        task is cancelled before all data has arrived, no backup is made."""
        from raftkv.client.backup_file import make_backup  # here, because most programs do not need it

        self._renew()
        loop = asyncio.get_running_loop()
        is_wanted = True

        def report_progress(done: int, size: int) -> None:
            if not is_wanted:
                raise NotApplied("the task was cancelled; no backup was made", "CANCELLED")
            loop.call_soon_threadsafe(progress, done, size)

        try:
            return await in_thread(make_backup, self._cluster, path, report_progress)
        finally:
            is_wanted = False

    @property
    def users(self) -> AsyncUsers:
        """The users of the cluster and their roles, as in `await client.users.add("alice", "password")`."""
        from raftkv.client.users import AsyncUsers  # here, because most programs do not need it

        return AsyncUsers(self._store)

    async def close(self) -> None:
        """Close the connections. Unfinished calls fail."""
        if self._cluster.worker.loss() is None:
            await self._end_tools()
        await in_thread(self._pipeline.close)

    async def _wait_for_calls(self) -> None:
        self._renew()
        if self._outcomes.loop is asyncio.get_running_loop():
            # `deferred` has calls that are not submitted yet. Copy it before `calls_in_flight`: in the other order, a
            # call that is submitted in between would be missed.
            held = [*(self._pipeline.deferred or ())]
            calls = held + await in_thread(self._pipeline.calls_in_flight)
            if futures := [call.future for call in calls if isinstance(call, _AsyncCall)]:
                await asyncio.wait(futures, timeout=self._timeout)
        if "_tools" in self.__dict__:
            await self._store.wait_for_calls()

    async def _call(self, code: Code | int, key: bytes, value: bytes = b"", expected: bytes = b"") -> Any:
        self._renew()
        loop, outcomes = asyncio.get_running_loop(), self._outcomes
        now = time.monotonic()
        call = _AsyncCall(code, key, value, expected, now + self._timeout, loop, outcomes)
        if outcomes.loop is not loop:
            if outcomes.loop is not None:
                raise call.error(*self._cluster.worker.refusal() or _OTHER_LOOP)
            outcomes.loop = loop
        deferred = self._pipeline.deferred
        if deferred is None or code < 0:
            self._pipeline.submit(call)
        else:
            deferred.append(call)
        if now > self._sends_until:
            loop.call_soon(self._send, call)
            self._sends_until = now + _ROUND_S
        try:
            return await call.future
        except asyncio.CancelledError:
            self._pipeline.give_up(call)
            raise

    def _send(self, first: _AsyncCall) -> None:
        """Send the calls that tasks have made in one iteration of the event loop."""
        self._sends_until = 0.0
        self._pipeline.sender.send(first)


class _Outcomes:
    """Passes results and errors from the client's threads to the futures of the event loop."""

    def __init__(self) -> None:
        self.loop: asyncio.AbstractEventLoop | None = None
        self._waiting: deque[tuple[asyncio.Future[Any], Any]] = deque()
        """Futures that the loop still has to settle, each with its result or its Error."""

    def add(self, future: asyncio.Future[Any], outcome: Any) -> None:
        self._waiting.append((future, outcome))

    def hand_over(self) -> None:
        """Let the event loop settle the waiting futures. Safe from any thread."""
        if self._waiting and self.loop is not None:
            with suppress(RuntimeError):  # the loop is closed, so no task waits
                self.loop.call_soon_threadsafe(self._settle)

    def _settle(self) -> None:
        waiting = self._waiting
        try:
            while waiting:
                future, outcome = waiting[0]
                if not future.done():  # else it was cancelled meanwhile
                    if isinstance(outcome, Error):
                        future.set_exception(outcome)
                    else:
                        future.set_result(outcome)
                waiting.popleft()
        except BaseException:  # Ctrl-C: if the loop runs again, it has to settle the other futures
            if self.loop is not None:
                self.loop.call_soon(self._settle)
            raise


class _AsyncCall(Call):
    __slots__ = ("_outcomes", "future")

    def __init__(
        self,
        code: Code | int,
        key: bytes,
        value: bytes,
        expected: bytes,
        deadline: float,
        loop: asyncio.AbstractEventLoop,
        outcomes: _Outcomes,
    ) -> None:
        super().__init__(code, key, value, expected, deadline)
        self.future: asyncio.Future[Any] = loop.create_future()
        self._outcomes = outcomes

    def finish(self, answer: Any) -> None:
        self._outcomes.add(self.future, self.result_of(answer))

    def fail(self, error: Error) -> None:
        self._outcomes.add(self.future, error)
