"""Runs a node inside another program: `raftkv.RaftNode`.

Unlike the program `raftkv-node` (cli/node.py), it leaves the process's signals, logging and garbage collector alone,
and a failure stops only the node. The node's threads and parts are put together in node.py.
"""

from __future__ import annotations

import logging
import os
import threading
from collections.abc import Iterable, Mapping
from pathlib import Path
from typing import Any

from raftkv.client.client import Client
from raftkv.node import node
from raftkv.node.config import unusual
from raftkv.node.config.sources import parse_config
from raftkv.node.joining import CannotJoin
from raftkv.node.opening import Start, build_node, locate
from raftkv.node.tls import check_members_can_connect, server_tls
from raftkv.protocol.addresses import check_reachable, parse_members
from raftkv.rpc.sockets.listening import CannotListen
from raftkv.storage.data_directory import read_identity
from raftkv.storage.interface import StorageError

log = logging.getLogger("raftkv")


class RaftNode:
    """One member of a cluster, which runs in threads of this process until `close`.

    with RaftNode(1, ["127.0.0.1:50051"], "data/node-1") as node:
        node.client().set("key", "value")
    """

    def __init__(
        self,
        id: int,
        addresses: str | Iterable[str],
        directory: str | os.PathLike[str],
        settings: Mapping[str, object] | None = None,
    ) -> None:
        """Start node `id`. `addresses` are those of all founding members, as for `raftkv-node`: the k-th belongs to
        node k. `directory` has the node's data, and is created if necessary. `settings` are keys and values of
        config.ini; neither that file nor the environment is read.

        Returns when the node answers calls; a leader may not be elected yet. Raises ValueError for a wrong argument,
        and OSError if the node can't use its address or its directory."""
        config = parse_config(settings or {})
        members = parse_members(addresses.replace(",", " ").split() if isinstance(addresses, str) else [*addresses])
        if id not in members:
            raise ValueError(f"node {id!r} is not one of the members that are given ({', '.join(map(str, members))})")
        tls = server_tls(config)
        if len(members) > 1:
            check_reachable(members)
            check_members_can_connect(config, tls)
        self.id = id
        self.address = members[id]
        """`host:port` of this node."""
        self.error: BaseException | None = None
        """What has stopped the node by itself, such as a full disk; None if nothing has."""
        self._transport = config.transport
        self._clients: list[Client] = []
        self._is_running = False
        self._lock = threading.Lock()  # held while the node starts or stops
        start = Start(id, Path(directory), read_identity(Path(directory)), members, [*members.values()], config, tls)
        with self._lock:
            try:
                self._node, _, notes = build_node(start, locate(start), self._fail, lambda done, total: None)
            except (CannotJoin, CannotListen, StorageError) as error:
                raise OSError(str(error)) from error
            for note in (*unusual(config), *notes):
                log.warning(note)
            self._node.start()
            self._is_running = True
        self._raise_interruption()
        self._node.await_vote()

    def client(self, timeout: float = 10.0, **options: Any) -> Client:
        """Create a client of the node's cluster. It is closed with the node at the latest. `options` are those of
        `Client`."""
        addresses = [*self._node.server.directory.client_addresses().values()]
        self._clients.append(client := Client(addresses, timeout, **{"transport": self._transport, **options}))
        return client

    def close(self) -> None:
        """Close the clients, and stop the node. A leader hands over first. Raises OSError if the node has stopped by
        itself before."""
        while self._clients:
            self._clients.pop().close()
        self._stop()
        if self.error is not None:
            raise OSError(f"node {self.id} has stopped by itself: {self.error}") from self.error

    def __enter__(self) -> RaftNode:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def _raise_interruption(self) -> None:
        """The starting thread runs the election of the only voter. If Ctrl-C interrupts that, `_fail` gets it."""
        if self.error is not None and not isinstance(self.error, Exception):
            self._stop()
            raise self.error

    def _stop(self) -> None:
        with self._lock:
            if self._is_running:
                self._is_running = False
                if self.error is None:
                    self._node.hand_over()
                self._node.stop(node.STOP_GRACE if self.error is None else 0)

    def _fail(self, error: BaseException) -> None:
        """Stop in another thread: the caller may hold the replica's lock, or be a thread that `stop` waits for."""
        if self.error is None:
            self.error = error
            bug = None if isinstance(error, StorageError) else error
            log.critical("node %d stops: %s", self.id, error, exc_info=bug)
            threading.Thread(target=self._stop, name="stop", daemon=True).start()
