"""The client library: calls that wait, and calls that return a future; safe from any thread.

A `Client` checks the arguments and creates a call object (calls.py). The pipeline (pipeline.py) sends it, and has the
rules for order, retries and sessions. `AsyncClient` is the same for asyncio (async_client.py).
"""

from __future__ import annotations

import os
import time
import warnings
from collections.abc import Iterable
from concurrent.futures import Future, wait
from types import TracebackType
from typing import TYPE_CHECKING, Any, Final, TypeVar, overload

from raftkv.client.access.access import Access, FilePath, make_access
from raftkv.client.administration import Administration, ClusterMember, NodeStatus
from raftkv.client.arguments import as_bytes, checked_addresses, checked_key, checked_timeout, encoded_amount
from raftkv.client.cluster import Cluster
from raftkv.client.coordination.methods import CoordinationMethods
from raftkv.client.errors import Error, NotApplied, OutcomeUnknown, WrongType, WrongValue
from raftkv.client.keys.methods import KeyMethods
from raftkv.client.keys.transactions import Absent, Put
from raftkv.client.pipeline.calls import GET, KEYS, SET, BlockingCall
from raftkv.client.pipeline.futures import FutureCall
from raftkv.client.pipeline.pipeline import Pipeline
from raftkv.client.threads import why_own_thread
from raftkv.client.watches.methods import WatchMethods
from raftkv.protocol.operations import Code

if TYPE_CHECKING:
    from raftkv.client.backup_file import BackupInfo, Progress
    from raftkv.client.users import Users

T = TypeVar("T")

__all__ = ["Client", "ClusterMember", "Error", "NodeStatus", "NotApplied", "OutcomeUnknown", "WrongType", "WrongValue"]

_GRACE_S: Final = 0.2
"""How long after its deadline a caller still waits for the client's background thread (worker.py) to end the call. That
thread is late only if a future's callback blocks it, or the machine is suspended."""


class Client(KeyMethods, CoordinationMethods, WatchMethods):
    """A connection to the cluster.

        with Client(["127.0.0.1:50051", "127.0.0.1:50052"]) as client:
            client.set("key", "value")

    Keys and values are `bytes`, or `str`, which is encoded as UTF-8. A call that fails raises `NotApplied` if it
    certainly had no effect, and `OutcomeUnknown` if it is a write that may have been applied. A wrong argument raises a
    `NotApplied` that is also a ValueError or a TypeError. No call takes longer than the timeout, except `backup`, the
    lists of users and roles, and calls that wait for other clients (locks, semaphores, elections and watches).

    The methods whose names end in `_async` do not wait. They return a `concurrent.futures.Future` with the same result
    or error. Concurrent calls, from many threads or as futures, are sent together: hundreds cost little more than one.
    The writes of one client are applied in the order of the calls. A read sees every write that was answered before the
    read began.

    Calls that can't be sent yet wait in the client: at most 100,000 writes and 100,000 reads. The waiting calls larger
    than 2.6 KiB may take up 256 MiB together. A call beyond these limits fails at once (`NotApplied`,
    RESOURCE_EXHAUSTED).

    The thread that receives the cluster's answers runs the done-callbacks of futures. A callback may call further
    `_async` methods, but must not block.

    A forked process may go on using the client, and a client can be pickled for a spawned one. Each process has a
    session and connections of its own. Held locks, leases, watches and unfinished calls stay with the parent.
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
        """`addresses` (`host:port`) are those of one or more members of the cluster: the client finds the others. A
        `str` has one address, or several separated by commas. The default is the variable RAFTKV_ADDRESSES, or else
        127.0.0.1:50051, where `raftkv serve` listens.

        `timeout` is in seconds and applies to each call. The client connects at the first call.

        `ca` is a file with the certificates of the authorities that the client trusts; `cert` and `key` are the files
        of its own certificate, if the cluster asks for one. All are in the PEM format, and are read again when they
        change. `tls=True` without `ca` trusts the system's authorities. So does `https://` before an address.

        `user` and `password` are those of a user of the cluster. A `Path` as password is a file whose first line is the
        password; it is read each time the client logs in.

        `transport` is "builtin" or "grpcio". The default is the variable RAFTKV_TRANSPORT, or else "builtin".
        """
        self._timeout = checked_timeout(timeout)
        self._addresses, is_secure = checked_addresses(addresses)
        access = make_access(
            ca=ca, cert=cert, key=key, tls=tls or is_secure, user=user, password=password, transport=transport
        )
        self._open(access, None)

    def _open(self, access: Access, before: Cluster | None) -> None:
        cluster = Cluster(self._addresses, self._timeout, access, before)
        self._pipeline = Pipeline(cluster)
        self._reset_tools(cluster)
        self._cluster = cluster

    @property
    def _administration(self) -> Administration:
        self._renew()
        return Administration(self._cluster)

    def _successor(self) -> Client:
        """Return a new client with the same arguments, which already knows the members of the cluster."""
        client = Client.__new__(type(self))
        client._timeout, client._addresses = self._timeout, self._addresses
        client._open(self._cluster.access, self._cluster)
        return client

    def __del__(self) -> None:
        forget(self, getattr(self, "_pipeline", None))
        self._end_portal(waits=False)

    def __enter__(self) -> Client:
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, traceback: TracebackType | None
    ) -> None:
        """Close the client. If the block ended without an exception, wait for the unfinished futures first: closing
        makes them fail, and the program might never look at their errors."""
        try:
            if kind is None:
                calls = self._pipeline.calls_in_flight()
                wait([call for call in calls if isinstance(call, FutureCall)], self._timeout + _GRACE_S)
        finally:
            self.close()

    def set(self, key: str | bytes, value: str | bytes, ttl: int | None = None) -> None:
        """Set the key to this value. With `ttl`, the key is deleted after so many seconds."""
        if ttl is None:
            self._call(Code.SET, as_bytes("key", key), as_bytes("value", value))
        else:
            self.put(key, value, ttl=ttl)

    @overload
    def get(self, key: str | bytes) -> bytes | None: ...

    @overload
    def get(self, key: str | bytes, default: T) -> bytes | T: ...

    def get(self, key: str | bytes, default: object = None) -> object:
        """Return the key's value, or `default` if there is no such key. Linearizable."""
        value = self._call(GET, checked_key(key))
        return default if value is None else value

    def incr(self, key: str | bytes, amount: int = 1) -> int:
        """Add `amount`, which may be negative, to the key's value, and return the result. The value is a decimal number
        that fits into 64 bits; a missing key counts as 0. The key keeps its time to live."""
        return int(self._call(Code.INCREMENT, as_bytes("key", key), encoded_amount(amount)))

    def delete(self, key: str | bytes) -> bool:
        """Delete the key. Returns whether it existed. `Delete(prefix=...)` in a `transaction` deletes several keys."""
        return bool(self._call(Code.DELETE, as_bytes("key", key)))

    def set_if_absent(self, key: str | bytes, value: str | bytes, ttl: int | None = None) -> bool:
        """Set the key to this value if it does not exist. Returns whether it was set. `ttl` is as for `set`."""
        if ttl is not None:
            return bool(self.transaction(Absent(key), Put(key, value, ttl=ttl)))
        return bool(self._call(Code.SET_IF_ABSENT, as_bytes("key", key), as_bytes("value", value)))

    def compare_and_set(self, key: str | bytes, expected: str | bytes, new: str | bytes) -> bool:
        """Set the key to `new` if it exists and has the value `expected`. Returns whether it was set."""
        key, expected, new = as_bytes("key", key), as_bytes("expected", expected), as_bytes("new", new)
        return bool(self._call(Code.COMPARE_AND_SET, key, new, expected))

    def keys(self, prefix: str | bytes = b"") -> list[bytes]:
        """The keys that begin with `prefix`, sorted. Linearizable."""
        keys: list[bytes] = self._call(KEYS, as_bytes("prefix", prefix))
        return keys

    def set_async(self, key: str | bytes, value: str | bytes) -> Future[None]:
        """`set`, as a future."""
        return self._begin(SET, as_bytes("key", key), as_bytes("value", value))

    def get_async(self, key: str | bytes) -> Future[bytes | None]:
        """`get`, as a future."""
        return self._begin(GET, checked_key(key))

    def incr_async(self, key: str | bytes, amount: int = 1) -> Future[int]:
        """`incr`, as a future."""
        return self._begin(Code.INCREMENT, as_bytes("key", key), encoded_amount(amount))

    def delete_async(self, key: str | bytes) -> Future[bool]:
        """`delete`, as a future."""
        return self._begin(Code.DELETE, as_bytes("key", key))

    def set_if_absent_async(self, key: str | bytes, value: str | bytes) -> Future[bool]:
        """`set_if_absent`, as a future."""
        return self._begin(Code.SET_IF_ABSENT, as_bytes("key", key), as_bytes("value", value))

    def compare_and_set_async(self, key: str | bytes, expected: str | bytes, new: str | bytes) -> Future[bool]:
        """`compare_and_set`, as a future."""
        key, expected, new = as_bytes("key", key), as_bytes("expected", expected), as_bytes("new", new)
        return self._begin(Code.COMPARE_AND_SET, key, new, expected)

    def keys_async(self, prefix: str | bytes = b"") -> Future[list[bytes]]:
        """`keys`, as a future."""
        return self._begin(KEYS, as_bytes("prefix", prefix))

    def status(self) -> list[NodeStatus]:
        """Return a row for each member, sorted by id. A member that does not answer within a second has the role
        "unreachable". If no member answers, there is a row for each known address, with the id 0 if the client does
        not know the id."""
        return self._administration.status()

    def members(self) -> list[ClusterMember]:
        """Return the members of the cluster as the leader knows them, sorted by id."""
        return self._administration.members()

    def add_member(self, member: int, address: str) -> None:
        """Add a member with the id `member` that will listen at `address` (`host:port`). It is a learner at first, and
        becomes a voter once it has been started (`raft_node.py <id> --join <address of another member>`) and has caught
        up. If the member exists already, change its address. Returns once the change is committed."""
        self._administration.add_member(member, address)

    def remove_member(self, member: int) -> None:
        """Remove a member from the cluster; it may be the leader. Returns once the change is committed."""
        self._administration.remove_member(member)

    def transfer_leadership(self, target: int | None = None) -> int:
        """Transfer the leadership to the member `target`; if it is None, to the most up-to-date follower. Returns the
        id of the new leader. Raises `NotApplied` with the reason if the old leader still leads."""
        return self._administration.transfer_leadership(target)

    def backup(self, path: str | os.PathLike[str], progress: Progress = lambda done, size: None) -> BackupInfo:
        """Write the state of the cluster to a new file at `path`. `python -m raftkv.admin restore` creates a new
        cluster from it. The file has every write that was acknowledged before the call.

        The cluster serves requests meanwhile. The timeout does not limit the whole backup, only the search for the
        leader and each wait for its next message. Such a wait may take 3 s even if the timeout is shorter. `progress`
        is called now and then with the number of bytes received and the size of the backup; both are 0 while the leader
        saves its state.
        """
        from raftkv.client.backup_file import make_backup  # here, because most programs do not need it

        self._renew()
        return make_backup(self._cluster, path, progress)

    @property
    def users(self) -> Users:
        """The users of the cluster and their roles, as in `client.users.add("alice", "password")`."""
        from raftkv.client.users import Users  # here, because most programs do not need it

        return Users(self._portal)

    def close(self) -> None:
        """Close the connections. Unfinished calls fail."""
        if self._cluster.worker.loss() is None:
            self._end_tools()
        self._pipeline.close()
        self._end_portal()

    def _call(self, code: Code | int, key: bytes, value: bytes = b"", expected: bytes = b"") -> Any:
        self._renew()
        call = BlockingCall(code, key, value, expected, time.monotonic() + self._timeout)
        if self._cluster.worker.is_own_thread():
            reason = why_own_thread("a future's callback must not wait for a call: use the _async form")
            raise call.error("FAILED_PRECONDITION", reason)
        self._pipeline.submit(call)
        was_sent = False
        try:
            was_sent = self._pipeline.sender.send(call)
            is_done = call.wait(self._timeout + _GRACE_S)
        except BaseException:  # Ctrl-C: do not send the call any more, or forget it if it has been sent
            self._pipeline.give_up(call)
            raise
        if not is_done:
            call.in_doubt = not self._pipeline.give_up(call) or was_sent
            raise call.error("DEADLINE_EXCEEDED", "no answer in time: a future's callback holds up the client")
        return call.result()

    def _begin(self, code: Code | int, key: bytes, value: bytes = b"", expected: bytes = b"") -> Future[Any]:
        self._renew()
        call = FutureCall(code, key, value, expected, time.monotonic() + self._timeout, self._pipeline)
        try:
            self._pipeline.submit(call)
            self._pipeline.sender.notify(call)
        except NotApplied as error:
            call.fail(error)
        return call


def forget(client: object, pipeline: Pipeline | None) -> None:
    """Close a client that the program no longer references. Its finalizer calls this, from any thread and at any
    moment."""
    if pipeline is not None and pipeline.close_when_idle():
        warnings.warn(f"unclosed {client!r}: call close(), or use `with`", ResourceWarning, 2, source=client)
