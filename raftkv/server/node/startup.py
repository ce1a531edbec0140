"""Builds a node from its data directory, and prepares the repair of a directory that is empty or damaged.

The leader does the repair (raftkv/core/raft/incarnations.py). Here a damaged directory is only emptied, which gives it
a new incarnation. That is done only if a leader knows this member, so a directory that nobody can repair stays as it
is.
"""

import os
from collections.abc import Callable, Collection, Iterator, Mapping
from contextlib import ExitStack, closing, contextmanager
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Final

from raftkv.common.protocol.endpoints import split_list
from raftkv.common.rpc.sockets.connecting import connect_from
from raftkv.common.rpc.sockets.listening import ServerSockets
from raftkv.common.rpc.tls.server import ServerTls
from raftkv.common.system.packages import refuse_fallbacks
from raftkv.common.system.sockets import raise_descriptor_limit
from raftkv.common.system.threads import Fail
from raftkv.core.storage import Storage
from raftkv.core.storage.data_directory import DataDirectory, check_owner, moved, read_identity
from raftkv.core.storage.disk import Disk
from raftkv.core.storage.diverged import refuse_diverged
from raftkv.core.storage.interface import Damaged, Identity
from raftkv.core.storage.replacement import locked, was_replaced
from raftkv.core.storage.superseded import mark_superseded, refuse_superseded
from raftkv.server.api.listener import new_sockets
from raftkv.server.config import NodeConfig
from raftkv.server.node.apis import PageChecks
from raftkv.server.node.node import NodeRuntime
from raftkv.server.node.ports import plan_ports
from raftkv.server.node.settings import listener_limits
from raftkv.server.node.sizing.memory import memory_limit
from raftkv.server.node.tls import check_own_certificate
from raftkv.server.peers.bootstrap.drivers.founding import StartMode
from raftkv.server.peers.bootstrap.drivers.joining import RemotePeers
from raftkv.server.peers.bootstrap.start import decide_repair, decide_start, identity_at
from raftkv.server.peers.bootstrap.types import Action, CannotJoin, CommandLine, Place, State, Superseded

_ALONE: Final = (
    "start the node with --join and the addresses of other members, or restore a backup; `raftkv recover` offers what "
    "precedes the damage of a log"
)
_SET_ASIDE: Final = "starts no new cluster while its directory has a folder replaced-* with data that were set aside"
_BY_HAND: Final = (
    "switch it on, or run MEMBER REMOVE and MEMBER ADD, and start the member with --join and a new directory"
)


@dataclass(frozen=True, slots=True)
class Start:
    """How a node is started."""

    id: int
    directory: str | os.PathLike[str]
    known: Identity | None
    """The identity in the directory; None if there is none, or it can't be read."""
    founders: Mapping[int, str] | None
    """The founding members' addresses, by id. None if the node joins a running cluster."""
    addresses: Collection[str]
    """The addresses on the command line."""
    config: NodeConfig
    tls: ServerTls | None
    token: bytes = b""
    """`Identity.token` for a new cluster."""
    state: State = State.NEW
    """Whether the command line says that the cluster exists. It counts only if `founders` are given."""
    follows_etcd: bool = False
    """As in `StartMode`."""
    ignored_force: str = ""
    """As in `StartMode`."""
    can_restart: bool = False
    """As in `StartMode`."""
    owns_process: bool = False
    """As in `StartMode`."""

    @property
    def command(self) -> CommandLine:
        return CommandLine(self.id, self.founders, self.addresses, self.token, self.config.repair)

    @property
    def peers(self) -> RemotePeers:
        return RemotePeers(None if self.tls is None else self.tls.members, self.config.transport)

    def refuse_moved(self, locked: Disk) -> None:
        """Raise DirectoryMoved unless the locked directory is the one that `known` was read from. A start may wait long
        for its peers in between, and what they have said holds only for that directory."""
        path = os.path.abspath(self.directory)
        found = read_identity(path, locked)
        if (found and found.incarnation) != (self.known and self.known.incarnation):
            raise moved(path)


def locate(start: Start) -> Place:
    """Find out where the node has to listen, and whether its cluster runs already. Raises CannotJoin or
    StorageError."""
    path = os.path.abspath(start.directory)
    refuse_diverged(path)
    refuse_superseded(path)
    is_empty = start.known is None or DataDirectory(path).is_empty()
    if not is_empty or start.founders is not None:
        check_owner(path, start.known, start.id)  # first, since the members' advice would be for the wrong id
    own = (start.known and start.known.own_address) or (start.founders or {}).get(start.id, "")
    connect_from(address.rpartition(":")[0] for address in (own, *split_list(start.config.listen)))
    with storing_refusal(Path(path), start.refuse_moved):
        return decide_start(start.known, is_empty, start.command, start.peers)


@contextmanager
def storing_refusal(directory: Path, check: Callable[[Disk], None]) -> Iterator[None]:
    """Mark the directory as superseded if the block raises Superseded, and raise StorageError instead. This is for a
    member that gives way before it has opened its directory. `check` is as for `Storage`."""
    try:
        yield
    except Superseded as reason:
        # Locking fails if a node runs in this directory. That node decides for itself whether it is superseded.
        with locked(directory) as lock:
            check(lock.disk)
            raise mark_superseded(str(directory), str(reason), lock.disk) from None


def build_node(
    start: Start,
    place: Place,
    fail: Fail,
    page_checks: PageChecks,
    progress: Callable[[int, int], None],
    warn: Callable[[str], None],
) -> tuple[NodeRuntime, list[str]]:
    """Return a node that has yet to be started, and warnings for its log. The last four arguments
    are as for `NodeRuntime`. Raises ConfigError, CannotListen, StorageError or CannotJoin."""
    config = start.config
    tls = start.tls
    if len(place.founders or ()) != 1:
        check_own_certificate(tls, place.address)

    is_set_aside = was_replaced(start.directory)
    mode = StartMode(
        is_placed=place.is_current,
        joins=start.founders is None or start.state is not State.NEW,
        is_new=start.known is None and place.founders is not None,
        others=place.others,
        state=State.JOIN if start.founders is None or is_set_aside else start.state,
        follows_etcd=start.follows_etcd,
        listens=True,
        ignored_force=start.ignored_force,
        can_restart=start.can_restart,
        owns_process=start.owns_process,
    )

    def create(storage: Storage) -> NodeRuntime:
        return NodeRuntime(config, storage, sockets, tls, fail, page_checks, progress, mode, warn)

    with ExitStack() as undo:
        # Bind first, so that no data is touched if an address is in use.
        sockets = undo.enter_context(closing(bind_ports(config, place.address, tls)))
        storage, node = _open_or_clear(start, place, create)
        undo.pop_all()
    if start.known is None and place.joined and place.founders is not None:
        storage.notes.append("has an empty data directory, though it has run before; the leader repairs it")
    if is_set_aside and place.action is Action.FOUND:
        storage.notes.append(f"{_SET_ASIDE}: it waits for MEMBER ADD {start.id}={place.address} in the recovered one")
    return node, [*filter(None, [place.warning]), *storage.notes]


def bind_ports(config: NodeConfig, address: str, tls: ServerTls | None = None) -> ServerSockets:
    """Bind the ports of a node, so that no other process can run as that node. Raises ConfigError or CannotListen."""
    raise_descriptor_limit()
    with ExitStack() as undo:
        sockets = undo.enter_context(closing(new_sockets(listener_limits(config, memory_limit()), tls)))
        for endpoint, port in plan_ports(config, address):
            (sockets.listen_unix if endpoint.is_unix else sockets.listen)(endpoint.address, port)
        undo.pop_all()
    return sockets


def check_fallbacks(config: NodeConfig, tls: ServerTls | None) -> None:
    """Raise ModuleNotFoundError if a package is missing, and the node uses TLS or monitoring. These are signs of
    production, where a node needs all its packages."""
    if tls is not None or config.monitoring_listen or config.http_listen:
        refuse_fallbacks()


def _open_or_clear(start: Start, place: Place, create: Callable[[Storage], NodeRuntime]) -> tuple[Storage, NodeRuntime]:
    try:
        return _open(start, place, create)
    except Damaged as damage:
        others = [address for address in start.addresses if address != place.address]
        if not others:
            raise CannotJoin(f"{damage.problem}; no other member is named that could repair it: {_ALONE}") from None
        if not start.config.repair:
            raise CannotJoin(f"{damage.problem}; REPAIR is off: {_BY_HAND}") from None
        directory = DataDirectory(os.path.abspath(start.directory))
        command = replace(start.command, addresses=others)
        try:
            found = decide_repair(start.known, directory.incarnations(), place.address, command, start.peers)
        except CannotJoin as error:
            raise CannotJoin(f"{damage.problem}; {error}") from None
        folder = directory.clear(start.refuse_moved)
        storage, node = _open(replace(start, known=None), replace(found, founders=place.founders), create)
        storage.notes.append(f"{damage.problem}; its files are in {folder} now, and the leader repairs this member")
        return storage, node


def _open(start: Start, place: Place, create: Callable[[Storage], NodeRuntime]) -> tuple[Storage, NodeRuntime]:
    if start.known is not None and place.action is Action.JOIN:
        known_id = start.known.member_id
        with Storage(start.directory, member_id=known_id, members=None, check=start.refuse_moved) as storage:
            if not storage.last_index():
                storage.change_identity(identity_at(place, start.command, storage.identity))
    with ExitStack() as opened:
        storage = Storage(
            start.directory,
            member_id=start.id,
            members=place.founders,
            segment_bytes=start.config.segment_bytes,
            cluster_id=place.cluster_id,
            address=place.address if place.founders is None or place.is_current else "",
            joined=place.joined,
            check=start.refuse_moved,
        )
        opened.callback(storage.close)
        if not storage.last_index():
            storage.change_identity(identity_at(place, start.command, storage.identity))
        node = create(storage)
        opened.pop_all()
    return storage, node
