"""Runs a node inside another program: `raftkv.RaftNode`.

Unlike the program `raftkv-node` (daemon/main.py), it leaves the process's signals, log handlers and garbage collector
alone, and a failure stops only the node. The node's threads and parts are put together in node.py.
"""

__lazy_modules__ = ["raftkv.client.administration", "raftkv.client.client"]

import logging
import os
import threading
import time
from collections.abc import Callable, Iterable, Mapping
from contextlib import ExitStack, closing, suppress
from dataclasses import replace
from pathlib import Path
from queue import SimpleQueue
from typing import Any, Final, Self

from raftkv.client.administration import NodeStatus
from raftkv.client.client import Client
from raftkv.client.errors import Error
from raftkv.common.protocol.addresses import canonical, check_reachable, parse_members
from raftkv.common.rpc.sockets.listening import CannotListen
from raftkv.common.system import timed_waits
from raftkv.common.system.threads import new_thread
from raftkv.core.replica.inputs import LocalQuery, Served
from raftkv.core.state.machine import StateMachine
from raftkv.core.storage.data_directory import read_identity
from raftkv.core.storage.interface import StorageError
from raftkv.core.storage.replacement import complete_replacement
from raftkv.server.config import unusual
from raftkv.server.config.sources import parse_config
from raftkv.server.node import node
from raftkv.server.node.log_queue import QueuedLogger
from raftkv.server.node.startup import Start, bind_ports, build_node, check_fallbacks, locate
from raftkv.server.node.tls import check_members_can_connect, server_tls
from raftkv.server.peers.bootstrap.types import CannotJoin, Misplaced
from raftkv.server.waiting import BlockingCaller
from raftkv.tools.page_checks import page_checks
from raftkv.version import __version__

log = logging.getLogger("raftkv")

_LEADERSHIP_POLL_S: Final = 0.02
_RELOADERS: Final = {
    "WERKZEUG_RUN_MAIN": ("Flask", "use_reloader=False, --no-reload"),
    "RUN_MAIN": ("Django", "--noreload"),
}
_RESTART_PAUSE_S: Final = 0.5
_STATUS_WAIT_S: Final = 1.0


class RaftNode:
    """One member of a cluster, which runs in threads of this process until `close`.

        with RaftNode(1, ["127.0.0.1:50051"], "data/node-1") as node:
            node.client().set("key", "value")

    The end of the block closes the node.

    The node raises the process's limit on open files, and logs to the logger `raftkv`. A forked child does not inherit
    the node. Forks are not tested with `TRANSPORT = grpcio`.
    """

    def __init__(
        self,
        id: int,
        addresses: str | Iterable[str],
        directory: str | os.PathLike[str],
        settings: Mapping[str, object] | None = None,
        *,
        join: str | Iterable[str] | Client | None = None,
        on_leadership: Callable[[bool], object] | None = None,
    ) -> None:
        """Start node `id`. `addresses` are those of all founding members, as for `raftkv-node`: the k-th belongs to
        node k. `directory` has the node's data, and is created if necessary. `settings` are keys and values of
        config.ini; neither that file nor the environment is read.

        With `join`, the node becomes a member of a running cluster, and `addresses` is only its own address. `join` is
        either addresses of members or a client of that cluster. If the cluster uses TLS or authentication, you must
        pass a client.

        A thread calls `on_leadership` with True when this node has become the leader, and with False when it no longer
        leads. The first call may come before this constructor returns.

        Returns when the node serves calls; a leader may not be elected yet. Raises ValueError for a wrong argument,
        and OSError if the node can't use its address or its directory, or can't join."""
        config = parse_config(settings or {})
        if on_leadership is not None and not callable(on_leadership):
            raise TypeError(f"on_leadership must be a function, not {type(on_leadership).__name__}")
        words = addresses.replace(",", " ").split() if isinstance(addresses, str) else [*addresses]
        if join is not None and len(words) != 1:
            raise ValueError(f"with join, give only the address of this node, not {len(words)} addresses")
        members = parse_members(words if join is None or "=" in words[0] else [f"{id}={words[0]}"])
        if id not in members:
            raise ValueError(f"node {id!r} is not one of the members that are given ({', '.join(map(str, members))})")
        tls = server_tls(config)
        check_fallbacks(config, tls)
        if len(members) > 1 or join is not None:
            check_reachable(members)
            check_members_can_connect(config, tls)
        self.id = id
        self.address = members[id]
        """`host:port` of this node."""
        self.error: BaseException | None = None
        """The error that has stopped the node, such as a full disk, or None if there was no such error."""
        self._transport = config.transport
        self._clients: list[Client] = []
        self._is_running = False
        self._lock = threading.Lock()  # held while the node starts or stops
        self._stopped = timed_waits.event()
        self._process = os.getpid()
        self._reporter: threading.Thread | None = None
        self._restarting = threading.Lock()
        self._reactions: SimpleQueue[Callable[[], None] | None] = SimpleQueue()
        """What the thread *supervisor* has to do after an error. None ends it."""
        try:
            complete_replacement(Path(directory))
        except StorageError as error:
            raise OSError(str(error)) from error
        start = Start(id, Path(directory), read_identity(Path(directory)), members, [*members.values()], config, tls)
        if join is None:
            self._start(start)
        else:
            with ExitStack() as own:
                if not isinstance(join, Client):
                    join = own.enter_context(Client(join, profile=False, transport=self._transport))
                self._join(replace(start, founders=None, addresses=join._addresses), join)
        self._raise_interruption()
        self._node.await_vote()
        if on_leadership is not None:
            self._reporter = new_thread("leadership", self._report, on_leadership)
            self._reporter.start()

    def __repr__(self) -> str:
        state = "leader" if self.is_leader else "running" if self._runs_here else "stopped"
        return f"<RaftNode {self.id} at {self.address}, {state}>"

    @property
    def is_leader(self) -> bool:
        """Whether this node is the Raft leader, as far as it knows. After a network partition or a pause, a leader may
        not know yet that it was replaced. So do not rely on this for mutual exclusion: use `Client.election`."""
        return self._runs_here and self._node.host.is_leader

    def status(self) -> NodeStatus:
        """Return this node's own status, which is available even without a quorum. A stopped node has the role
        "unreachable"."""
        if not self._runs_here:
            return NodeStatus(self.id, self.address, "unreachable", error="stopped")
        runtime = self._node
        caller = BlockingCaller()

        def read(machine: StateMachine) -> NodeStatus:
            found = runtime.status()
            return NodeStatus(
                self.id,
                self.address,
                **{name: getattr(found, name) for name in NodeStatus.__dataclass_fields__ if hasattr(found, name)},
                keys=len(machine),
                revision=machine.revision,
                state_bytes=machine.state_bytes,
                quota_bytes=machine.max_state_bytes,
                version=__version__,
                state_version=machine.cluster_version,
                lacks_vote=self.id in found.configuration.voters and not found.has_vote,
                awaits_init=runtime.host.awaits_init,
                missing_founders=runtime.host.founding.missing_founders,
            )

        # With the replica's lock, so that role, term and leader belong together; without it only if the disk hangs.
        runtime.lock.delegate(LocalQuery(read, caller))
        outcome = caller.wait(_STATUS_WAIT_S)
        status: NodeStatus = outcome.value if isinstance(outcome, Served) else read(runtime.state)
        return status

    def client(self, timeout: float = 10.0, **options: Any) -> Client:
        """Create a client of the node's cluster. It is closed with the node at the latest. `options` are those of
        `Client`."""
        addresses = [*self._node.server.profiles.client_addresses().values()]
        options = {"profile": False, "transport": self._transport, **options}
        self._clients.append(client := Client(addresses, timeout, **options))
        return client

    def leave(self, **options: Any) -> None:
        """Remove this node from its cluster for good, and close it. Its directory can then be deleted, and the node
        needs an empty one to join again. `options` are as for `client`. If the removal fails, this raises its
        `raftkv.Error`, and the node keeps running."""
        if not self._runs_here:
            raise OSError(f"node {self.id} does not run in this process: remove it with client.remove_member")
        with self.client(**options) as client:
            self._node.hand_over()
            if any(member.id == self.id for member in client.members()):  # else an earlier attempt has succeeded
                client.remove_member(self.id)
        self.close()

    def close(self) -> None:
        """Close the clients, and stop the node. A leader transfers its leadership first. Raises OSError if an error has
        already stopped the node. In a forked process this does nothing: the node belongs to the parent."""
        if self._process != os.getpid():
            return
        while self._clients:
            self._clients.pop().close()
        self._stop()
        if self._reporter is not None and self._reporter is not threading.current_thread():
            self._reporter.join()
        if self.error is not None:
            raise OSError(f"node {self.id} has stopped by itself: {self.error}") from self.error

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    @property
    def _runs_here(self) -> bool:
        return self._is_running and self._process == os.getpid()

    def _start(self, start: Start) -> None:
        with self._lock, ExitStack() as undo:
            self._log = undo.enter_context(closing(QueuedLogger(log)))
            # This thread starts in advance, since the error may be that the system refuses further threads.
            new_thread("supervisor", self._supervise).start()
            undo.callback(self._reactions.put, None)
            self._run(start)
            undo.pop_all()

    def _supervise(self) -> None:
        while (react := self._reactions.get()) is not None:
            react()

    def _run(self, start: Start) -> None:
        """Build the node and start it. The caller holds `_lock`. Raises OSError."""
        try:
            place = locate(start)
            if start.founders is None and canonical(place.address) != canonical(self.address):
                fix = f"choose another id, or move the member first with client.add_member({self.id}, address)"
                raise CannotJoin(f"cannot join the cluster: its node {self.id} is at {place.address}; {fix}")
            self._node, notes = build_node(start, place, self._fail, page_checks, lambda done, total: None, log.warning)
        except (CannotJoin, CannotListen, StorageError) as error:
            raise OSError(f"{error}{_about_reloader(error)}") from error
        for note in (*unusual(start.config), *notes):
            log.warning(note)
        self._arguments = start
        # Import now, and not later in a background thread, since the program may fork.
        self._node.apis.import_deferred()
        self._node.start()
        self._is_running = True

    def _restart(self) -> None:
        # Pause before the restart: the peer that has reported another member at this address may be out of date.
        time.sleep(_RESTART_PAUSE_S)
        with self._lock:
            if not self._is_running:
                return
            try:
                self._node.stop(0)
                self._restarting.release()
                self._run(replace(self._arguments, known=read_identity(self._arguments.directory)))
            except BaseException as error:
                self._is_running = False
                self._stopped.set()
                self._fail(error.__cause__ or error)
                self._log.close()

    def _join(self, start: Start, client: Client) -> None:
        """Add the member if its directory is new, and start it. A node that has joined before asks for no change: it
        has to start while the cluster is down, and must not undo its removal.

        Another process may join with the same id. So this one adds and removes the member only while it holds the
        member's address, and never moves a member."""
        with ExitStack() as undo:
            try:
                if start.known is None and all(member.id != self.id for member in client.members()):
                    with closing(bind_ports(start.config, self.address)):
                        client._administration.add_member(self.id, self.address, is_new=True)
                    undo.callback(self._undo_addition, start, client)
            except CannotListen as error:
                raise OSError(f"{error}{_about_reloader(error)}") from error
            except Error as error:
                raise OSError(f"cannot join the cluster: {error}") from error
            self._start(start)
            undo.pop_all()

    def _undo_addition(self, start: Start, client: Client) -> None:
        """Remove the learner that `_join` has added, after a failed start. If this fails too, the member stays a
        learner, and the next start finds it."""
        with suppress(Error, CannotListen), closing(bind_ports(start.config, self.address)):
            own = self.id, canonical(self.address), True
            if own in ((member.id, canonical(member.address), member.is_learner) for member in client.members()):
                client.remove_member(self.id)

    def _report(self, on_leadership: Callable[[bool], object]) -> None:
        """Call `on_leadership` after each change. Its own thread polls, so that a slow callback can't stall Raft."""
        reported_term = 0
        is_stopped = False
        while not is_stopped:
            is_stopped = self._stopped.wait(_LEADERSHIP_POLL_S)
            term = self._node.host.term
            term = term if self._is_running and self._node.host.leads(term) else 0
            changes = [False] * bool(reported_term) + [True] * bool(term) if term != reported_term else []
            reported_term = term
            for leads in changes:
                try:
                    on_leadership(leads)
                except Exception:
                    log.exception("on_leadership of node %d has failed", self.id)

    def _raise_interruption(self) -> None:
        """Stop the node and raise, if an interrupt such as Ctrl-C has hit its start.

        The starting thread runs the election of the only voter. An interrupt during that election goes to `_fail`, and
        not to the caller.
        """
        if self.error is not None and not isinstance(self.error, Exception):
            self._stop()
            raise self.error

    def _stop(self) -> None:
        with self._lock:
            self._reactions.put(None)
            if self._is_running:
                self._is_running = False
                self._stopped.set()
                with closing(self._log):
                    if self.error is None:
                        self._node.hand_over()
                    self._node.stop(node.STOP_GRACE if self.error is None else 0)

    def _fail(self, error: BaseException) -> None:
        """Stop or restart the node after an error. This happens in another thread, since the caller may hold the
        replica's lock, or be a thread that `stop` waits for."""
        if isinstance(error, Misplaced):
            if self._restarting.acquire(blocking=False):
                log.warning("node %d %s; it starts again", self.id, error)
                self._reactions.put(self._restart)
        elif self.error is None:
            self.error = error
            bug = None if isinstance(error, StorageError | CannotJoin | CannotListen) else error
            log.critical("node %d stops: %s", self.id, error, exc_info=bug)
            self._reactions.put(self._stop)


def _about_reloader(error: Exception) -> str:
    """Return advice to append to an error if a web framework's reloader may have caused it, or else "".

    A reloader runs the program a second time, in a child process that has one of the variables in `_RELOADERS`.
    """
    is_taken = isinstance(error, CannotListen) or isinstance(error.__context__, BlockingIOError)
    for variable, (framework, switch) in _RELOADERS.items():
        if is_taken and os.environ.get(variable) == "true":
            return (
                f". {framework}'s reloader runs this program twice, so its first process may have the node: switch the "
                f"reloader off ({switch}), or start the node only if the variable {variable} is set"
            )
    return ""
