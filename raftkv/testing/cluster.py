"""Runs a real cluster for a test."""

import os
import shutil
import sys
import tempfile
from collections.abc import Mapping
from pathlib import Path
from typing import Any, Final, Self
from urllib.parse import quote

from raftkv.client.access.access import Access, make_access
from raftkv.client.access.fixtures import FIXTURES
from raftkv.client.async_client import AsyncClient
from raftkv.client.client import Client
from raftkv.client.internal import close_quietly
from raftkv.core.raft.types import NO_INCARNATION
from raftkv.testing.member import Node
from raftkv.tools.local.calls import NoResponse
from raftkv.tools.local.certificates import make_certificate, tls_settings
from raftkv.tools.local.launcher import node_launcher
from raftkv.tools.local.ports import ReservedPort
from raftkv.tools.local.process import START_SECONDS, text_from, wait_until
from raftkv.wire.etcd import rpc_pb2 as etcd
from raftkv.wire.raft_pb2 import StatusReply

SETTINGS: Final = {"ELECTION_TIMEOUT": 0.25, "HEARTBEAT_INTERVAL": 0.05, "LEASE_DURATION": 0.2, "PEER_BACKOFF": 0.2}
"""These settings are shorter than the defaults, so that tests need not wait long for a new leader."""
_ROOT: Final = "root"
"""The name of the user root and of its role. It is also root's password, unless the test chooses one."""
_EVERYTHING: Final = "everything"
"""The role of the other users."""
_EVERY_KEY: Final = b"\0"
"""A range with this value as both bounds has all keys."""

running: Final[list[RaftCluster]] = []
"""The running clusters, in the order of their start. The pytest plugin adds their logs to its report."""


class RaftCluster:
    """A cluster whose nodes run as separate processes, on free ports of 127.0.0.1, with their data in a temporary
    directory.

        with RaftCluster() as cluster, cluster.client() as client:
            client.set("key", "value")

    The nodes are killed at the end of the `with` block, or at the latest when this process ends, even if it crashes. If
    an exception leaves the block, the nodes' logs are printed to standard error. Only one thread at a time may call the
    methods.
    """

    def __init__(
        self,
        size: int = 3,
        settings: Mapping[str, object] | None = None,
        tls: bool = False,
        users: Mapping[str, str] | None = None,
    ) -> None:
        """`settings` are keys and values of config.ini. ELECTION_TIMEOUT and related settings are shorter than the
        defaults, unless you set them.

        `tls=True`: clients need TLS. The nodes get a self-signed certificate; the attribute `ca` is its path. To use
        files of your own, name them in the settings TLS_CERT, TLS_KEY and TLS_CA.

        `users` are names and passwords. If you give them, clients have to log in. Each of these users may read and
        write all keys. There is also the user `root`, who may do everything.
        """
        if not isinstance(size, int):
            raise TypeError(f"size must be a number of nodes, not {size!r}")
        if not isinstance(settings, Mapping | None):
            raise TypeError(f"settings must be a dict with keys of config.ini, not {settings!r}")
        if not isinstance(users, Mapping | None):
            raise TypeError(f"users must be a dict with names and passwords, not {type(users).__name__}")
        if not 1 <= size <= 99:
            raise ValueError(f"a cluster has from 1 to 99 nodes, not {size}")
        self._size = size
        self._settings = {**SETTINGS, **{str(key).upper(): value for key, value in (settings or {}).items()}}
        self._has_tls = tls
        transport = os.environ.get("RAFTKV_TRANSPORT") or self._settings.get("TRANSPORT")
        self._uses_grpcio = str(transport).lower() == "grpcio"
        if tls and size > 1 and self._uses_grpcio:
            raise ValueError("on grpcio, several nodes with TLS need client certificates: use size=1, or builtin")
        self._users = None if users is None else {_ROOT: _ROOT, **users}
        self.ca: Path | None = None
        """The path of the CA certificate, for clients that you create yourself; None without TLS."""
        self._ports: list[ReservedPort] = []
        self._clients: list[Client] = []
        self._directory: Path | None = None
        self._owner = 0
        self._partitions: list[frozenset[int]] = []
        """Groups of node ids. Nodes of a group can reach only each other."""
        self.nodes: list[Node] = []
        """The nodes, sorted by id. The ids begin with 1."""

    # ---- starting and ending -----------------------------------------------------------------------------------------

    def start(self) -> None:
        """Start a new cluster, and wait until it serves."""
        if self._owner:
            raise RuntimeError("the cluster has been started already; `restore` starts nodes that have ended")
        self._partitions.clear()
        self._directory = directory = Path(tempfile.mkdtemp(dir=node_launcher().directory))
        self._owner = os.getpid()
        running.append(self)
        try:
            settings = self._settings
            if self._has_tls:
                settings = {**self._tls_settings(directory), **settings}
                self.ca = Path(str(settings["TLS_CA"]))
            if self._users is not None:
                settings = {"BCRYPT_COST": 4, **settings}
            write_config(directory / "config.ini", settings)
            while len(self._ports) < self._size:  # session.py brings its port
                self._ports.append(ReservedPort())
            self.nodes = [Node(id, directory, self._ports) for id in range(1, self._size + 1)]
            FIXTURES.set_running(self.addresses, is_running=True)
            self._set_access(make_access(ca=self.ca))
            self.restore()
            if self._users is not None:
                self._add_users(self._users)
        except BaseException as error:
            self._explain(error)
            self.close()
            raise

    def _tls_settings(self, directory: Path) -> dict[str, str]:
        has_own_files = {"TLS_CERT", "TLS_KEY", "TLS_CA"} <= self._settings.keys()
        settings = tls_settings(Path(str(self._settings["TLS_CERT"])) if has_own_files else make_certificate(directory))
        if self._uses_grpcio:  # grpcio supports neither PEER_TLS_* nor optional client certificates
            del settings["PEER_TLS_NAME"]
            settings["CLIENT_CERTS"] = "off"
        return settings

    def _set_access(self, access: Access) -> None:
        for node in self.nodes:
            node.access = access

    def _add_users(self, passwords: Mapping[str, str]) -> None:
        with Client(self.addresses, profile=False, ca=self.ca) as client:
            users = client.users
            users.add_role(_EVERYTHING)
            users.allow(_EVERYTHING, "readwrite", prefix="")
            for name, password in passwords.items():
                users.add(name, password)
                users.grant(name, _ROOT if name == _ROOT else _EVERYTHING)
            users.enable(force=True)  # the test may have set LISTEN
        self._set_access(make_access(ca=self.ca, user=_ROOT, password=passwords[_ROOT]))
        with Client(self.addresses, profile=False, ca=self.ca, user=_ROOT, password=passwords[_ROOT]) as client:
            # A follower serves clients without a user until it has applied the last of these changes.
            index = max(member.applied_index for member in client.status())
            wait_until(
                lambda: all(member.applied_index >= index for member in client.status()),
                "all nodes know the users",
                START_SECONDS,
            )

    def close(self) -> None:
        """End all nodes, close the clients and delete the data."""
        if self._owner != os.getpid():
            return  # this process is a fork, and the cluster belongs to its parent; or the cluster is closed already
        self._owner = 0
        running.remove(self)
        FIXTURES.set_running(self.addresses, is_running=False)
        self.close_clients()
        for node in self.nodes:
            node.kill()
        for port in self._ports:
            port.close()
        self._ports.clear()
        if self._directory is not None:
            shutil.rmtree(self._directory, ignore_errors=True)

    def __enter__(self) -> Self:
        self.start()
        return self

    def __exit__(self, kind: object, error: BaseException | None, traceback: object) -> None:
        self._explain(error)
        self.close()

    def _explain(self, error: BaseException | None) -> None:
        """Print the logs after an exception. Test frameworks show standard error for a failed test."""
        # Not `isinstance(error, Exception)`: pytest.fail() raises only a BaseException.
        is_failure = error is not None and not isinstance(error, KeyboardInterrupt | SystemExit | GeneratorExit)
        if is_failure and self._owner == os.getpid():
            print(self.logs(), file=sys.stderr)

    # ---- clients -----------------------------------------------------------------------------------------------------

    @property
    def addresses(self) -> list[str]:
        """`host:port` of each node, for `Client` and `AsyncClient`."""
        return [node.address for node in self.nodes]

    @property
    def endpoints(self) -> list[str]:
        """The URL of each node, for etcd's clients."""
        scheme = "https" if self._has_tls else "http"
        return [f"{scheme}://{node.address}" for node in self.nodes]

    def client(self, timeout: float = 10.0, user: str = _ROOT) -> Client:
        """Create a client. It is closed with the cluster at the latest. `user` is one of the cluster's users, if it has
        any."""
        client = Client(self.addresses, timeout=timeout, profile=False, ca=self.ca, **self._login(user))
        self._clients.append(client)
        return client

    def async_client(self, timeout: float = 10.0, user: str = _ROOT) -> AsyncClient:
        """Create a client for asyncio. Use it in an `async with` block."""
        return AsyncClient(self.addresses, timeout=timeout, profile=False, ca=self.ca, **self._login(user))

    def _login(self, user: str) -> dict[str, Any]:
        if self._users is None:
            if user != _ROOT:
                raise ValueError(f"the cluster was made without users, so no client can be {user}")
            return {}
        if user not in self._users:
            raise ValueError(f"the cluster was made without a user {user}, only with {', '.join(self._users)}")
        return {"user": user, "password": self._users[user]}

    def close_clients(self) -> None:
        """Close the clients that `client` has created."""
        while self._clients:
            close_quietly(self._clients.pop())

    # ---- the leader --------------------------------------------------------------------------------------------------

    def leader(self, timeout: float = START_SECONDS) -> Node:
        """Wait for a leader that serves, and return its node. Raises TimeoutError."""
        return wait_until(self._find_leader, f"a leader among {self.nodes}", timeout)

    def followers(self) -> list[Node]:
        """Wait for a leader, and return the other nodes that run."""
        leader = self.leader()
        return [node for node in self.nodes if node is not leader and node.is_running]

    def _find_leader(self) -> Node | None:
        """Return the leader that serves, or None. If two do, return the one with the later term."""
        nodes = filter(self._has_majority, self.nodes)
        terms = {node: reply.term for node in nodes if (reply := node.status()) and reply.serving}
        return max(terms, key=terms.__getitem__, default=None)

    def _has_majority(self, node: Node) -> bool:
        """Whether the node reaches a majority. `leader` must not return a node that was just cut off, though it still
        leads for a moment."""
        reached = [other for other in self.nodes if other.is_awake and self._are_connected(node, other)]
        return node in reached and 2 * len(reached) > len(self.nodes)

    # ---- faults ------------------------------------------------------------------------------------------------------

    def cut_off(self, *nodes: Node) -> None:
        """Break the connections between these nodes and all others. These nodes still reach one another, and clients
        reach every node."""
        if invalid := [node for node in nodes if not isinstance(node, Node)]:
            raise TypeError(f"cut_off takes nodes, such as cluster.nodes[0] or cluster.leader(), not {invalid[0]!r}")
        chosen = frozenset(node.id for node in nodes)
        self._partitions = [partition - chosen for partition in self._partitions if partition - chosen] + [chosen]
        self._connect()

    def reconnect(self) -> None:
        """Let all nodes reach each other again."""
        self._partitions.clear()
        self._connect()

    def _connect(self) -> None:
        for node in self.nodes:
            node.lose(other for other in self.nodes if not self._are_connected(node, other))

    def _are_connected(self, one: Node, other: Node) -> bool:
        return all((one.id in partition) == (other.id in partition) for partition in self._partitions)

    def restore(self) -> None:
        """Undo all faults: start, resume and reconnect all nodes, and wait until the cluster serves."""
        self.reconnect()
        stopped = [node for node in self.nodes if not node.is_running]
        for node in stopped:
            node.launch()
        for node in self.nodes:
            node.resume()
        for node in stopped:
            node.wait_ready()
        wait_until(self._serves, "the cluster serves", START_SECONDS)

    def _serves(self) -> bool:
        """Whether there is a leader in the latest term, and `has_all_features` holds for every node. Raises
        RuntimeError if a node has ended, for example because the disk is full."""
        for node in self.nodes:
            if not node.is_running:
                raise node.ended()
        replies = [reply for node in self.nodes if (reply := node.status()) and has_all_features(reply)]
        # A leader of an earlier term may not know yet that an election is going on.
        return len(replies) == len(self.nodes) and max((reply.term, reply.serving) for reply in replies)[1]

    # ---- between tests -----------------------------------------------------------------------------------------------

    def clear(self) -> None:
        """Delete all keys and quotas, and revoke all leases of clients."""
        wait_until(self._clear, "all keys are deleted", START_SECONDS)
        with self.client() as client:
            for quota in client.quotas():
                client.set_quota(quota.prefix, None)

    def _clear(self) -> bool:
        leader = self.leader()
        try:
            listed = leader.call("/etcdserverpb.Lease/LeaseLeases", etcd.LeaseLeasesRequest(), etcd.LeaseLeasesResponse)
            for lease in listed.leases:
                revoke = etcd.LeaseRevokeRequest(ID=lease.ID)
                leader.call("/etcdserverpb.Lease/LeaseRevoke", revoke, etcd.LeaseRevokeResponse)
            everything = etcd.DeleteRangeRequest(key=_EVERY_KEY, range_end=_EVERY_KEY)
            leader.call("/etcdserverpb.KV/DeleteRange", everything, etcd.DeleteRangeResponse)
        except NoResponse:  # another node leads by now, or a lease has just ended
            return False
        return True

    def logs(self, lines: int = 50) -> str:
        """The last lines of each node's log."""
        logs = [(node.id, text_from(node.log_file).splitlines()[-lines:]) for node in self.nodes]
        return "\n".join(f"--- log of node {id}\n" + "\n".join(log) for id, log in logs)


def url_of(cluster: RaftCluster) -> str:
    """Return a URL for `Client` and the adapters. It has the cluster's CA and the login of root, if there are any."""
    first, *others = cluster.addresses
    options = [f"members={','.join(others)}"] if others else []
    if cluster.ca is not None:
        options.append(f"ca={quote(os.fsencode(cluster.ca))}")
    password = cluster._login(_ROOT).get("password")
    login = "" if password is None else f"{_ROOT}:{quote(password, safe='')}@"
    return f"raftkv://{login}{first}?{'&'.join(options)}".removesuffix("?")


def is_settled(reply: StatusReply | None) -> bool:
    """Whether the node knows that a leader has heard from every founding member, so that all may vote, and whether it
    has applied the entry that etcd's API needs for writes and watches."""
    return (
        reply is not None and reply.serves_requests and all(member.disk != NO_INCARNATION for member in reply.members)
    )


def has_all_features(reply: StatusReply | None) -> bool:
    """Whether the node is settled, and knows the cluster's version."""
    return reply is not None and is_settled(reply) and reply.state_version > 0


def write_config(path: Path, settings: Mapping[str, object]) -> None:
    path.write_text("[DEFAULT]\n" + "".join(f"{key} = {value}\n" for key, value in settings.items()), encoding="utf-8")
