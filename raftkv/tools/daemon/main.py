"""The program `raft_node.py`, which runs one node as a process.

`main` reads the arguments and the data directory, starts a `NodeRuntime` and waits for a signal to stop. Before it
stops, a leader transfers its leadership. An exception in any thread ends the process at once, unless a single call or
connection caused it: without one of its threads, or after a failed write, the node's responses could be wrong.
"""

__lazy_modules__ = ["raftkv.tools.daemon.health"]

import argparse
import errno
import gc
import logging
import os
import signal
import socket
import sys
import threading
import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from dataclasses import dataclass, replace
from functools import partial
from pathlib import Path
from typing import Final, NoReturn

from raftkv.common.protocol import node_status
from raftkv.common.protocol.addresses import (
    AddressError,
    are_same,
    check_reachable,
    is_loopback,
    is_wildcard,
    parse_members,
)
from raftkv.common.protocol.founding import AWAITS_INIT
from raftkv.common.rpc.sockets.listening import CannotListen
from raftkv.common.system import shell, timed_waits
from raftkv.common.system.packages import refuse_fallbacks
from raftkv.common.system.sockets import raise_descriptor_limit
from raftkv.common.system.threads import HANDLER, new_thread
from raftkv.core.raft.log import InvariantBroken
from raftkv.core.storage.data_directory import files_of, read_identity
from raftkv.core.storage.disk import OS_DISK
from raftkv.core.storage.interface import DirectoryMoved, Identity, MustRestart, StorageError
from raftkv.core.storage.replacement import complete_replacement
from raftkv.server.config import ConfigError, NodeConfig, load_config, unusual
from raftkv.server.node.monitors.deployment import container_warnings
from raftkv.server.node.node import NodeRuntime
from raftkv.server.node.sizing.memory_release import reserve_pools
from raftkv.server.node.startup import Start, build_node, check_fallbacks, locate
from raftkv.server.node.tls import check_members_can_connect, missing_tls, server_tls
from raftkv.server.peers.bootstrap.auto_id import find_address
from raftkv.server.peers.bootstrap.start import is_former_list
from raftkv.server.peers.bootstrap.types import CannotJoin, Misplaced, NoMajority, NotAMember, State
from raftkv.server.peers.membership import digest_of
from raftkv.tools.console.arguments import SET_ADDRESSES, WrongUsage, check_is_member, default_directory
from raftkv.tools.console.startup import (
    STOP_SIGNALS,
    flush_or_discard_output,
    missing_package,
    require_packages_of_node,
)
from raftkv.tools.daemon import unused_password
from raftkv.tools.daemon.arguments import AUTO, id_by_host_name, parse_arguments
from raftkv.tools.daemon.check import check_start, identity_at_start, size_warnings
from raftkv.tools.daemon.default_directory import DefaultDirectory
from raftkv.tools.daemon.etcd_flags import etcd_variables
from raftkv.tools.daemon.health import check_health
from raftkv.tools.daemon.node_log import JsonLog, Output, TextLog, is_journal, print_error
from raftkv.tools.daemon.process import CAN_RESTART, limit_stacks, restart, share_freed_memory
from raftkv.tools.daemon.service_manager import ServiceManager
from raftkv.tools.page_checks import page_checks

log = logging.getLogger("raftkv")

REDIRECT_S: Final = 0.5
"""After it has transferred its leadership, a node redirects its clients to the new leader for this many seconds. Then
it stops."""
_RESTART_PAUSE_S: Final = 0.5
"""The pause before an empty node restarts because a peer has reported another id for its address (`Misplaced`). That
peer may be out of date, and report the same again after the restart."""
_QUIET_SEARCH_S: Final = 3.0
"""A node that takes longer than this to find its cluster says so."""
_CATCH_UP_S: Final = 1.0
"""How long a started node waits before it imports its remaining modules, so that the imports do not slow its
catch-up."""
_RESERVED_DESCRIPTORS: Final = 8
"""The number of file descriptors that are reserved for the node's files, since connections may use up all others.
Writing a vote takes two."""
_FAILING: Final = threading.Lock()


@dataclass(frozen=True, slots=True)
class NodeProgram:
    """What differs between the programs that run a node."""

    name: str
    warnings: Sequence[str]
    log_outputs: Sequence[Output]
    reword: Callable[[Exception | str], str] = str
    """Rewrites an error or a warning in the terms that the program's user knows, such as etcd's flags."""
    started: Callable[[NodeRuntime], None] = lambda _: None
    json_log: Callable[[int], TextLog] = JsonLog
    token: bytes = b""
    state: State = State.NEW
    follows_etcd: bool = False
    ignored_force: str = ""
    """`token`, `state`, `follows_etcd` and `ignored_force` are passed on to `Start`, which describes them."""
    owns_process: bool = False
    """Whether the process's own command line starts this node, so that the node can start itself again."""
    port_option: str = ""
    """The option with which the user chooses the node's port, if there is one."""


def main(argv: Sequence[str] | None = None, *, port_option: str = "") -> int:
    """Run the program, which is also installed as `raftkv-node`. Returns the exit status: 0 stopped by a signal, 1
    cannot run, 2 wrong arguments or settings, or the data directory is gone. With --health or --live: 0 yes, 1 no. With
    --check: 0, or the status with which a start would fail."""
    try:
        arguments = parse_arguments(_program(), argv, os.environ)
        config = load_config(arguments.config, os.environ)
        config = replace(config, listen=arguments.listen or config.listen)
    except (ConfigError, WrongUsage) as error:
        print_error(f"{_program()}: {error}")
        return 2
    ignored = ", ".join(etcd_variables(os.environ))
    warnings = [f"ignores {ignored}: only raftkv-etcd takes etcd's variables, also those for TLS"] if ignored else []
    program = NodeProgram(_program(), warnings, [sys.stderr], owns_process=argv is None, port_option=port_option)
    return run(program, arguments, config)


def run(program: NodeProgram, arguments: argparse.Namespace, config: NodeConfig) -> int:
    """Run a node with the arguments that `parse_arguments` returns. Returns the exit status, as `main` does."""
    words = arguments.addresses or arguments.join or []
    is_check = getattr(arguments, "check", False)
    try:
        if is_auto := arguments.id == AUTO:
            arguments.id = id_by_host_name(arguments)
        directory = Path(files_of(str(arguments.data_dir or default_directory(arguments.id))))
        if not (arguments.health or arguments.live or is_check):
            complete_replacement(directory)
        found = identity_at_start(directory) if is_check else read_identity(directory)
        # Ignore the identity of another member here. `locate` refuses such a directory later.
        known = found if found and found.member_id == arguments.id else None
        if arguments.health or arguments.live:
            return _probe(arguments, config, known, is_auto)
        tls = server_tls(config)
        given = parse_members(words)
        if not arguments.join and ((known and not known.members) or (is_auto and arguments.id not in given)):
            arguments.join = words
            arguments.addresses = []
        members = _members_given(arguments, known)
        if members is None or len(members) > 1:
            check_members_can_connect(config, tls)
        check_fallbacks(config, tls)
        require_packages_of_node(has_tls=tls is not None)
        default = DefaultDirectory(default_directory(arguments.id), given)
        if not arguments.data_dir:
            default.check()
        if is_check:
            refuse_fallbacks()
            members = members and _as_known(members, known, directory)
            return _check(program, Start(arguments.id, directory, found, members, given.values(), config, tls))
    except (AddressError, ConfigError, WrongUsage, StorageError) as error:
        print_error(f"{program.name}: {program.reword(error)}")
        return 1 if isinstance(error, StorageError) else 2
    share_freed_memory()  # before any thread starts, since each would get an arena of its own
    limit_stacks()
    node_log = program.json_log(arguments.id) if config.log_format == "json" else TextLog(arguments.id)
    if [*program.log_outputs] == [sys.stderr] and is_journal():
        node_log.use_journal()
    fail: Callable[[BaseException], NoReturn] = partial(_fail, node_log, program.owns_process)
    HANDLER.set(fail)  # for the program's own threads, such as the one that waits for signals
    signals = _StopSignals()
    try:
        raise_descriptor_limit()
        OS_DISK.reserve_descriptors(_RESERVED_DESCRIPTORS)
        members = members and _as_known(members, known, directory)
        start = Start(arguments.id, directory, found, members, given.values(), config, tls)
        start = replace(
            start,
            token=program.token,
            state=program.state,
            follows_etcd=program.follows_etcd,
            ignored_force=program.ignored_force,
            owns_process=program.owns_process,
            can_restart=program.owns_process and CAN_RESTART,
        )
        with _explaining_search(start, node_log, arguments.log_level):
            place = locate(start)
        start = unused_password.forbid_founding(start, place)
        node, notes = build_node(start, place, fail, page_checks, _ReplayProgress(node_log), node_log.note)
    except CannotListen as error:
        is_elsewhere = getattr(error.__cause__, "errno", 0) == errno.EADDRNOTAVAIL and not config.listen
        advice = _if_elsewhere(place.address, arguments.id, known) if is_elsewhere else ""
        if program.port_option and not is_elsewhere and f" {given.get(arguments.id)}: " in str(error):
            advice = f" with {program.port_option}"
        node_log.refuse(program.name, f"{error}{advice}")
        return _exit_status(1, node_log)
    except NotAMember as error:
        # Trust the address at this id's position in the list only if it is the list of founders. The list after --join
        # qualifies only if it equals a former list of founders.
        is_listed = arguments.id in given and (members or digest_of(given) in error.status.former_lists)
        address = find_address(arguments.id, words, given) if is_auto or is_listed else ""
        node_log.refuse(program.name, _refusal(program, NotAMember(arguments.id, error.status, address)))
        return _exit_status(1, node_log)
    except (ConfigError, CannotJoin, StorageError) as error:
        node_log.refuse(program.name, _refusal(program, error))
        return _exit_status(2 if isinstance(error, ConfigError) else _status_after(error), node_log)
    except Exception as error:
        fail(error)
    default.remember(directory)
    signals.is_starting = False
    _tune_garbage_collection()
    reserve_pools()
    node_log.start(arguments.log_level, program.log_outputs)
    peers = *node.host.membership.addresses.values(), *place.others
    warnings = [*_address_warnings(place.address, node.listener.hosts, peers), *(tls.warnings if tls else ())]
    warnings += container_warnings(config)
    if warning := missing_tls(tls, node.listener.open_ports):
        warnings.append(warning)
    for note in (*program.warnings, *map(program.reword, (*unusual(config), *warnings)), *notes):
        log.warning(note)
    node.start()
    node.await_vote()
    manager = ServiceManager(os.environ)
    manager.tell("READY=1")
    manager.watch(node.responds)
    node_log.ready(f"node {arguments.id} ready on {place.address}")
    program.started(node)
    if not signals.received.wait(_CATCH_UP_S):
        node.apis.import_deferred()
    unused_password.warn_while_open(node, signals.received)
    signals.received.wait()
    manager.tell("STOPPING=1")
    node.decline_leadership()
    if node.hand_over():
        time.sleep(REDIRECT_S)
    node.stop()
    log.info("stopped")
    return _exit_status(0, node_log)


def _exit_status(status: int, node_log: TextLog) -> int:
    """Flush the log, and return the status.

    If an output of the log is blocked, this ends the process at once, since Python's own exit would wait for that
    output.
    """
    if not node_log.flush():
        os._exit(status)
    flush_or_discard_output()
    return status


def _check(program: NodeProgram, start: Start) -> int:
    """Handle --check. Raises ConfigError or StorageError."""
    check_start(start)
    # Only the other founders know whether the cluster exists, and --check does not contact them.
    refusal = unused_password.founding_refusal(start)
    if refusal and len(start.founders or ()) == 1:
        raise ConfigError(refusal)
    tls_warnings = start.tls.warnings if start.tls else ()
    of_sizes = *container_warnings(start.config), *size_warnings(start)
    for warning in (*program.warnings, *unusual(start.config), *of_sizes, *tls_warnings, *filter(None, [refusal])):
        print(f"{program.name}: warning: {warning}", file=sys.stderr)
    # This is normal before a first start, but before a restart it means a mistyped path or a missing mount.
    no_data = "" if start.known else f", but finds no member's data in {os.path.abspath(start.directory)}"
    print(f"node {start.id} can start with these settings{no_data}")
    return 0


def _refusal(program: NodeProgram, error: Exception) -> str:
    """Say why the node cannot start, with a status code if a later start may succeed by itself."""
    codes = {NotAMember: node_status.NOT_ADDED, NoMajority: node_status.NO_MAJORITY}
    code = "".join(f" {code}" for kind, code in codes.items() if isinstance(error, kind))
    # The code goes before the advice, which may end with a command that people copy.
    problem, separator, advice = program.reword(error).partition("; ")
    return problem + code + separator + advice


def _probe(arguments: argparse.Namespace, config: NodeConfig, known: Identity | None, is_auto: bool) -> int:
    """Handle --health or --live. Raises WrongUsage or AddressError.

    This asks no other member, and needs no valid TLS files, since a running node keeps running without either.
    """
    may_join = arguments.addresses and (is_auto or (known and not known.members))
    members = parse_members(arguments.addresses) if may_join else _members_given(arguments, known)
    address = (known and known.address) or (members or {}).get(arguments.id, "")
    page, yes, no = (
        ("/livez", "is alive", "is not alive") if arguments.live else ("/readyz", "serves", "does not serve")
    )
    problem = check_health(address, config, page)
    if AWAITS_INIT in problem:
        problem += f" {node_status.AWAITS_INIT}"
    print(f"node {arguments.id} {f'{no}: {problem}' if problem else yes}")
    return int(bool(problem))


def _members_given(arguments: argparse.Namespace, known: Identity | None) -> dict[int, str] | None:
    """The founding members; None for a node that joins a running cluster. Raises WrongUsage or AddressError."""
    if arguments.join:
        if arguments.addresses:
            raise WrongUsage("give either the addresses of all founding members, or --join and those of some members")
        parse_members(arguments.join)
        return None
    members = parse_members(arguments.addresses)
    check_is_member(arguments.id, members)
    # Only a new node is checked, since release 1323f259ac87 accepted addresses that this check refuses.
    if known is None and len(members) > 1:
        check_reachable(members)
    return members


def _as_known(members: dict[int, str], known: Identity | None, directory: Path) -> dict[int, str]:
    """Return the founding members, with their addresses spelled as in the directory. Raises StorageError if the
    directory has other members or addresses."""
    if known is None or not known.members or is_former_list(known, members):
        return members
    if are_same(members, known.members):
        return dict(known.members)
    then, now = (" ".join(f"{m}={address}" for m, address in sorted(some.items())) for some in (known.members, members))
    # This error does not suggest `raftkv set-addresses`, which cannot change the founding members' ids.
    if members.keys() != known.members.keys():
        raise StorageError(
            f"{directory}: belongs to a cluster with other addresses and members ({then}): to start a new, empty "
            "cluster, give each node another --data-dir and the same list of all nodes, itself included; to keep the "
            "data, start this node with the former list, and change the members with MEMBER ADD or MEMBER REMOVE in "
            "the client (the list stays the same after that, and added nodes start with --join)"
        )
    raise StorageError(
        f"{directory}: belongs to a cluster with other addresses ({then}): start this node with those, also after "
        "MEMBER ADD or MEMBER REMOVE, or name another --data-dir for a new cluster; only if the members have moved "
        "from there to the addresses given now, stop them all, and run this for each, with its own directory: "
        f"{SET_ADDRESSES} {shell.quote(str(directory))} {now}"
    )


def _if_elsewhere(address: str, member: int, known: Identity | None) -> str:
    """Return advice for a node that can't listen on its address, because this machine does not have that address."""
    port = address.rpartition(":")[2]
    advice = f"; if others reach this node there through NAT or a container's port mapping, add --listen :{port}"
    if known is not None:
        advice += (
            f"; if this machine has a new address, run MEMBER MOVE {member}=<address> in the client and start this "
            f"node with --join, or run {SET_ADDRESSES} if all members have moved"
        )
    return advice


def _address_warnings(address: str, hosts: Sequence[str], members: Sequence[str]) -> Iterator[str]:
    """Yield warnings about the address of this node, which listens on `hosts`. `members` has the known addresses of
    members."""
    if is_wildcard(address):
        yield f"{address} is no address that another machine can connect to: change it before you add a member"
    host = address.rpartition(":")[0]
    others = [a for a in members if a.rpartition(":")[0] != host and not is_loopback(a)]
    if others and all(is_loopback(f"{each}:1") for each in hosts):
        yield (
            f"listens only on {', '.join(sorted(hosts))}, where no other machine can connect: give this "
            f"node an address that {others[0]} can reach, or correct this machine's entry in {shell.HOSTS_FILE}"
        )


def _program() -> str:
    """The name with which the program was started."""
    return "raftkv-node" if Path(sys.argv[0]).stem == "raftkv-node" else "raft_node.py"


def _tune_garbage_collection() -> None:
    """Make garbage collections short and rare. A full collection stops the node while it visits every object. For the
    objects that exist after the start, this takes 10 ms and more, and frees hardly any. So they are excluded from now
    on. Later objects are nearly always freed by reference counting, so collections may be rare."""
    gc.freeze()
    gc.set_threshold(20_000, 20, 20)


class _StopSignals:
    """Handles the signals that stop a node. While the node starts, they end the process at once, since its data
    directory survives even a crash. Later the main thread waits for them.

    Python runs signal handlers in the main thread, which may be blocked by a disk. So another thread reads a socket to
    which Python writes each signal at once (`signal.set_wakeup_fd`).
    """

    def __init__(self) -> None:
        self.is_starting = True
        self.received = timed_waits.event()
        self._reader, writer = socket.socketpair()
        self._reader.setblocking(True)  # sitecustomize or a wrapper may have set a default timeout
        writer.setblocking(False)
        signal.set_wakeup_fd(writer.detach(), warn_on_full_buffer=False)
        for number in STOP_SIGNALS:
            # Under nohup, SIGHUP stays ignored.
            if signal.Signals(number).name != "SIGHUP" or signal.getsignal(number) != signal.SIG_IGN:
                signal.signal(number, lambda *_: None)
        new_thread("signals", self._watch).start()

    def _watch(self) -> None:
        self._reader.recv(1)
        if self.is_starting:
            os._exit(0)
        self.received.set()


@contextmanager
def _explaining_search(start: Start, node_log: TextLog, log_level: str) -> Iterator[None]:
    """If the block takes long, say which members the node is waiting for.

    This happens only on a terminal or at the debug level, since programs expect a failed start to write a single line.
    """
    text = f"waits for the members at {', '.join(start.addresses)} to respond and name their leader"
    has_ended = timed_waits.event()

    def explain() -> None:
        if not has_ended.wait(_QUIET_SEARCH_S):
            node_log.note(text)

    if sys.stderr.isatty() or log_level == "debug":
        new_thread("search", explain).start()
    try:
        yield
    finally:
        has_ended.set()


class _ReplayProgress:
    """Prints the progress of a long replay of the log."""

    _INTERVAL = 2.0  # seconds

    def __init__(self, node_log: TextLog) -> None:
        self._log = node_log
        self._next_line_at = time.monotonic() + self._INTERVAL

    def __call__(self, done: int, total: int) -> None:
        if done % 1024 == 0 and time.monotonic() >= self._next_line_at:
            self._next_line_at += self._INTERVAL
            self._log.note(f"replays {total:,} entries: {100 * done // total}% {node_status.REPLAYING}")


def _fail(node_log: TextLog, may_restart: bool, error: BaseException) -> NoReturn:
    """End the process after an exception in any thread: say why on stderr, and exit."""
    _FAILING.acquire()  # never released, so that only the first error is printed
    try:
        if isinstance(error, Misplaced | MustRestart):
            if may_restart and CAN_RESTART:
                log.warning("%s; it starts again", error)
                node_log.flush()
                if isinstance(error, Misplaced):
                    time.sleep(_RESTART_PAUSE_S)
                restart()
            node_log.fail(f"stopped: {error}; start it again", None)
        elif isinstance(error, StorageError) or missing_package(error):
            node_log.fail(f"stopped: {missing_package(error) or error}", None)
        elif isinstance(error, MemoryError) or error.args == ("can't start new thread",):
            advice = "raise its limits, such as `ulimit -v`, `-d` or `-u`"
            node_log.fail(f"stopped: the system refuses it memory or a thread; {advice}", None)
        elif isinstance(error, InvariantBroken):
            advice = "keep the data directory and report this"
            node_log.fail(f"stopped: an invariant of the algorithm is broken ({error}); {advice}", error)
        else:
            node_log.fail(f"stopped: a bug, {type(error).__name__}: {error}; report this with the log", error)
    finally:
        # Exit even if printing fails, for example because stderr is a file on a full disk.
        os._exit(_status_after(error))


def _status_after(error: BaseException) -> int:
    """Return the exit status after an error. The systemd unit restarts a node after 1, but not after 2: if all nodes
    restarted without their data, they would bootstrap a new cluster.
    """
    return 2 if isinstance(error, DirectoryMoved) and not error.has_identity else 1
