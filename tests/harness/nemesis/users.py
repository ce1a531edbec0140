"""A cluster with users, and callers without rights, who must never see a value.

A key is written before authentication is enabled, so a member that replays its log has it for a while without users.
"""

import random
import threading
import time
from collections.abc import Callable, Iterator, Mapping
from contextlib import suppress
from typing import Any, Final, NamedTuple

import grpc

from raftkv import Client
from raftkv.wire import raft_pb2 as wire
from raftkv.wire.etcd import rpc_pb2 as rpc
from tests.harness.nemesis.application import KEYS
from tests.harness.nemesis.job_program import COUNTERS, EXPIRING, QUEUE
from tests.harness.nemesis.lock_program import ELECTION, FENCED, LOCK
from tests.support.processes import Cluster, Node, PlainCaller, wait_until

SECRET: Final = f"{KEYS}secret".encode()
_PASSWORD: Final = "password"
_TOKEN_SECONDS: Final = 60.0
"""Members that have restarted accept a token only for five minutes after the login."""
_PAUSE_SECONDS: Final = 0.02
_READ: Final = rpc.RangeRequest(key=SECRET, serializable=True)
ATTEMPTS: Final[Mapping[str, tuple[Any, Callable[[bytes], bool]]]] = {
    "/etcdserverpb.KV/Range": (_READ, lambda _: True),
    "/etcdserverpb.KV/Txn": (rpc.TxnRequest(success=[rpc.RequestOp(request_range=_READ)]), lambda _: True),
    "/etcdserverpb.Watch/Watch": (
        rpc.WatchRequest(create_request=rpc.WatchCreateRequest(key=SECRET, start_revision=1)),
        lambda data: not rpc.WatchResponse.FromString(data).canceled,
    ),
    "/etcdserverpb.Maintenance/HashKV": (rpc.HashKVRequest(), lambda _: True),
    "/etcdserverpb.Maintenance/Snapshot": (rpc.SnapshotRequest(), lambda _: True),
    "/RaftNode/ServeClient": (
        wire.ServeClientRequest(get=SECRET),
        lambda data: wire.ServeClientReply.FromString(data).success,
    ),
}
"""Path -> a request, and whether the first response shows that it was served."""


class Stranger(NamedTuple):
    """A caller without the right to read SECRET."""

    name: str
    channel: grpc.Channel
    metadata: tuple[tuple[str, str], ...] = ()


class ClusterWithUsers(Cluster):
    """After `enable_users`, the clients and callers that it hands out are root."""

    _tokens: Mapping[str, str] = {}
    _logged_in_at = 0.0

    def enable_users(self) -> None:
        with self.client(timeout=60.0) as client:
            client.set(SECRET, "only for root")
            for number in range(20):  # few enough for a log without a snapshot
                client.set(f"before users/{number}", bytes(1000))
            client.users.add("program", _PASSWORD)
            client.users.add_role("program")
            client.users.grant("program", "program")
            for prefix in (f"{QUEUE}/", COUNTERS, EXPIRING, LOCK, ELECTION, FENCED):
                client.users.allow("program", "readwrite", prefix=prefix)
        for method, request in (
            ("UserAdd", rpc.AuthUserAddRequest(name="nobody", password=_PASSWORD)),
            ("UserAdd", rpc.AuthUserAddRequest(name="root", password=_PASSWORD)),
            ("UserGrantRole", rpc.AuthUserGrantRoleRequest(user="root", role="root")),
            ("AuthEnable", rpc.AuthEnableRequest()),
        ):
            self._call_auth(self.nodes[0], method, request, 60.0)
        wait_until(lambda: self.log_in(self.nodes[0]), "the users log in", 60)
        self.wait_caught_up(60.0)

    @property
    def url_of_programs(self) -> str:
        """Their user has the rights to their keys only."""
        return f"raftkv://program:{_PASSWORD}@{','.join(self.addresses)}"

    def log_in(self, node: Node) -> bool:
        """Renew the tokens at this node if they are old. Returns whether they are recent now."""
        with suppress(grpc.RpcError):
            if not self._tokens or time.monotonic() > self._logged_in_at + _TOKEN_SECONDS:
                self._tokens = {user: self._token_of(user, node) for user in ("root", "nobody")}
                self._logged_in_at = time.monotonic()
            return True
        return False

    def _token_of(self, user: str, node: Node) -> str:
        request = rpc.AuthenticateRequest(name=user, password=_PASSWORD)
        return rpc.AuthenticateResponse.FromString(self._call_auth(node, "Authenticate", request, 2.0)).token

    def _call_auth(self, node: Node, method: str, request: Any, seconds: float) -> bytes:
        call: Any = self.caller(node.address).channel.unary_unary(f"/etcdserverpb.Auth/{method}")
        return bytes(call(request.SerializeToString(), timeout=seconds))

    def metadata_of(self, user: str) -> tuple[tuple[str, str], ...]:
        return (("token", self._tokens[user]),) if user in self._tokens else ()

    def stranger_at(self, node: Node, rng: random.Random) -> Stranger:
        self.log_in(node)
        user = rng.choice(["no user", "nobody"])
        return Stranger(user, self.caller(node.address).channel, self.metadata_of(user))

    def client(self, timeout: float = 10.0) -> Client:
        login: dict[str, Any] = {"user": "root", "password": _PASSWORD} if self._tokens else {}
        return Client(self.addresses, timeout=timeout, ca=self.ca, **login)

    def caller(self, address: str) -> PlainCaller:
        caller = super().caller(address)
        caller.metadata = self.metadata_of("root")
        return caller


class UnauthorizedCallers:
    """From `start` to `stop`, a thread for each node calls it without a user, and as a user without rights."""

    def __init__(self, cluster: ClusterWithUsers, rng: random.Random) -> None:
        self.trouble: list[BaseException] = []
        self._cluster = cluster
        self._served: set[str] = set()
        self._refusals: list[str] = []
        self._stopping = threading.Event()
        self._threads = [
            threading.Thread(target=self._run, args=(place, random.Random(rng.random())), name=f"unauthorized-{place}")
            for place in range(len(cluster.nodes))
        ]

    def start(self) -> None:
        for thread in self._threads:
            thread.start()

    def stop(self) -> None:
        self._stopping.set()
        for thread in self._threads:
            thread.join()

    def examine(self) -> Iterator[tuple[str, list[str], str]]:
        """For `FinalChecks`."""
        early = sum("caught up" in text for text in self._refusals)
        detail = f"{len(self._refusals)} calls have failed, {early} of them at members that had not caught up"
        yield "no caller without rights was served", [*sorted(self._served), *map(repr, self.trouble)], detail

    def _run(self, place: int, rng: random.Random) -> None:
        try:
            while not self._stopping.wait(_PAUSE_SECONDS):
                node = self._cluster.nodes[place]  # machines may be replaced
                self._attempt(node, rng.choice([*ATTEMPTS]), self._cluster.stranger_at(node, rng))
        except BaseException as error:
            self.trouble.append(error)

    def _attempt(self, node: Node, path: str, stranger: Stranger) -> None:
        request, is_served = ATTEMPTS[path]
        method: Any = stranger.channel.unary_stream(path)
        responses = method(request.SerializeToString(), timeout=1.0, metadata=stranger.metadata)
        try:
            if is_served(next(responses)):
                self._served.add(f"{node} has served {path} for {stranger.name}")
        except grpc.RpcError as error:
            self._refusals.append(error.details())
        finally:
            responses.cancel()
