"""The program `raftkv-etcd`, which runs one node with etcd's command line. It can be linked as `etcd`."""

import argparse
import logging
import os
import signal
import sys
import time
from collections.abc import Sequence
from contextlib import suppress
from functools import partial
from pathlib import Path
from typing import Final

from raftkv.common.protocol.addresses import AddressError, canonical
from raftkv.common.system.threads import new_thread
from raftkv.core.storage.data_directory import DataDirectory, read_identity
from raftkv.core.storage.disk import disk_errors
from raftkv.core.storage.interface import Identity, StorageError
from raftkv.core.storage.replacement import complete_replacement
from raftkv.server.config import ConfigError, NodeConfig
from raftkv.server.node.node import NodeRuntime
from raftkv.server.node.startup import storing_refusal
from raftkv.server.node.tls import server_tls
from raftkv.server.peers.bootstrap.drivers.joining import RemotePeers
from raftkv.server.peers.bootstrap.member_ids import MemberArguments, identify_again
from raftkv.server.peers.bootstrap.types import REMOVED, State, Stop
from raftkv.server.peers.membership import hash_token
from raftkv.tools.console.arguments import SET_ADDRESSES, WrongUsage, version
from raftkv.tools.console.program import Failed, print_result
from raftkv.tools.daemon import initial_cluster
from raftkv.tools.daemon import main as node_program
from raftkv.tools.daemon.etcd_flags import help_text
from raftkv.tools.daemon.initial_cluster import DEFAULT_NAME, Peer
from raftkv.tools.datadir.member_directory import MemberDirectory
from raftkv.tools.etcd import recovery, settings
from raftkv.tools.etcd.log import EtcdLog, announce, open_outputs
from raftkv.tools.etcd.sources import Flags, read_flags

log = logging.getLogger("raftkv")

PROGRAM: Final = "raftkv-etcd"
_CANNOT_WRITE: Final = f"{PROGRAM}: cannot write"
_ADVERTISED: Final = "initial-advertise-peer-urls"
_LEVELS: Final = {
    **{"debug": "debug", "info": "info", "warn": "warning"},
    **dict.fromkeys(("error", "dpanic", "panic", "fatal"), "error"),
}


def main(argv: Sequence[str] | None = None) -> int:
    """Run the program. Returns the exit status: 0 stopped by a signal, 1 cannot run, 2 wrong flags."""
    if os.path.basename(sys.argv[0]) == "etcd":
        _set_process_title(["etcd", *sys.argv[1:]])
    flags = Flags()
    try:
        flags = read_flags(sys.argv[1:] if argv is None else argv, os.environ)
        if flags.is_set("help"):
            return print_result(help_text(), _CANNOT_WRITE)
        if flags.is_set("version"):  # launchers read the first line
            reported = settings.reported_version(os.environ)
            return print_result(f"etcd Version: {reported}\nraftkv Version: {version()}", _CANNOT_WRITE)
        arguments, config = _translate(flags)
        outputs = open_outputs(flags)
        directory = MemberDirectory(arguments.data_dir)
        ignored_force = recovery.ignored_force(directory, flags)
        directory.mark(flags.is_set("force-new-cluster"))
    except (AddressError, ConfigError, WrongUsage, Stop, StorageError, Failed) as error:
        text = settings.in_etcds_terms(flags, error) if isinstance(error, ConfigError) else error
        print(f"{PROGRAM}: {text}", file=sys.stderr)
        return 1 if isinstance(error, Stop | StorageError | Failed) else 2
    warnings = [*flags.warnings, *filter(None, [ignored_force]), *settings.without_effect(flags)]
    asks_for_json = flags.is_set("log-format") or "RAFTKV_LOG_FORMAT" in os.environ
    program = node_program.NodeProgram(
        PROGRAM,
        warnings,
        outputs,
        partial(settings.in_etcds_terms, flags),
        partial(_started, flags),
        partial(EtcdLog, outputs, asks_for_json),
        _token(flags),
        _state(flags),
        follows_etcd=True,
        ignored_force=ignored_force,
        owns_process=argv is None,
    )
    return node_program.run(program, arguments, config)


def _set_process_title(words: Sequence[str]) -> None:
    """Take Python out of the command line that Linux shows: Bitnami's script stops etcd by `pgrep -f ^etcd`.
    An exec with another argv[0] won't do: Python finds its virtual environment by argv[0], and the process would get
    the name `python`, which `pkill etcd` misses."""
    with suppress(OSError, ValueError), open("/proc/self/mem", "r+b", buffering=0) as memory:
        start, end = map(int, Path("/proc/self/stat").read_bytes().rpartition(b")")[2].split()[45:47])
        if len(title := b"\0".join(map(os.fsencode, words))) < end - start:
            # Overwriting the arguments is safe, since Python has its own copy of them.
            os.pwrite(memory.fileno(), title.ljust(end - start, b"\0"), start)


def _translate(flags: Flags) -> tuple[argparse.Namespace, NodeConfig]:
    """Return the arguments and the settings of `raftkv-node`."""
    directory = MemberDirectory(flags.directory)
    with disk_errors(str(directory.path)):
        settings.refuse_unsupported(flags, not directory.is_empty and not directory.has_etcds_data)
    settings.choose_free_ports(flags)
    level = "debug" if flags.is_set("debug") else flags.get("log-level", "info")
    if level.lower() not in _LEVELS:
        raise WrongUsage(f"{flags.spelling('log-level')} must be one of {', '.join(_LEVELS)}, not {level!r}")
    if len(flags.items(_ADVERTISED)) > 1:
        raise WrongUsage(f"{flags.spelling(_ADVERTISED)} has several URLs, but a member has only one: keep one")
    peers = initial_cluster.parse_peers(flags.get("initial-cluster"), flags.spelling("initial-cluster"))
    config = settings.node_config(flags, peers, os.environ)
    with directory.locked(), storing_refusal(directory.files, lambda _: directory.refuse_moved()):
        complete_replacement(directory.files)
        _recover(directory, flags, peers, config)
        if known := read_identity(directory.files):
            _check_address(known, flags, peers, directory.path)
            is_empty = DataDirectory(str(directory.files)).is_empty()
            listed = [peer.address for peer in peers]
            member = identify_again(known, is_empty, listed, _state(flags), _token(flags), _remote_peers(config))
        else:
            member = _arguments_at_first_start(flags, config)
    arguments = {"data_dir": directory.path, "log_level": _LEVELS[level.lower()], "health": False, "live": False}
    return argparse.Namespace(**member._asdict(), **arguments), config


def _arguments_at_first_start(flags: Flags, config: NodeConfig) -> MemberArguments:
    state = flags.get("initial-cluster-state", "new")
    if state not in ("new", "existing"):
        raise WrongUsage(f"{flags.spelling('initial-cluster-state')} must be new or existing, not {state!r}")
    cluster = initial_cluster.initial_cluster(config.name, flags.get("initial-cluster"), flags.get(_ADVERTISED))
    return initial_cluster.arguments_at_first_start(cluster, _state(flags), _token(flags), _remote_peers(config))


def _remote_peers(config: NodeConfig) -> RemotePeers:
    tls = server_tls(config)
    return RemotePeers(tls.members if tls else None, config.transport)


def _state(flags: Flags) -> State:
    return State.EXISTING if flags.get("initial-cluster-state") == "existing" else State.NEW


def _token(flags: Flags) -> bytes:
    """Return the hash of --initial-cluster-token for a founding member, or empty bytes for a joining one.

    As in etcd, a joining member gets the token of its cluster, whatever the flag says.
    """
    return hash_token(flags.get("initial-cluster-token", "etcd-cluster")) if _state(flags) is State.NEW else b""


def _recover(directory: MemberDirectory, flags: Flags, peers: Sequence[Peer], config: NodeConfig) -> None:
    url = _own_url(flags, peers)
    address = url and initial_cluster.address_in(url, flags.spelling(_ADVERTISED))
    if directory.has_etcds_data:
        flags.warnings += recovery.import_restored(directory, flags, address)
    elif flags.is_set("force-new-cluster"):
        flags.warnings += recovery.force_new_cluster(directory, flags, address, _remote_peers(config))


def _own_url(flags: Flags, peers: Sequence[Peer]) -> str:
    """This member's peer URL; empty if the flags have none."""
    name = flags.get("name", DEFAULT_NAME)
    return flags.get(_ADVERTISED) or next((peer.url for peer in peers if peer.name == name), "")


def _check_address(known: Identity, flags: Flags, peers: Sequence[Peer], directory: Path) -> None:
    """Compare the peer address in the data directory with the flags.

    The other members use the stored address, whatever the flags say. So a different peer URL gives a warning, and a
    stored address that is a client URL raises StorageError.
    """
    address = known.own_address
    clients = {canonical(url.partition("://")[2].rstrip("/")) for url in flags.items("advertise-client-urls")}
    if len(known.members) > 1 and canonical(address) in clients:
        raise StorageError(
            f"{directory}: the other members would connect to {address}, which is for clients; stop all members, "
            f"and give each directory the addresses of the peer URLs with {SET_ADDRESSES}"
        )
    own = _own_url(flags, peers)
    if own and canonical(initial_cluster.address_in(own, flags.spelling(_ADVERTISED))) != canonical(address):
        flags.warnings.append(
            f"its data directory has the peer address {address}, not {own}; if `etcdctl member list` has it too, "
            "change it with `etcdctl member update`"
        )


def _started(flags: Flags, node: NodeRuntime) -> None:
    announce(",".join(settings.client_urls(flags)), node)
    new_thread("removal", _stop_once_removed, node).start()


def _stop_once_removed(node: NodeRuntime) -> None:
    """Wait until the member's removal is committed, and then stop the process.

    As in etcd, the exit status is 0, so that a service manager does not restart it.
    """
    while not node.status().is_removal_committed:
        time.sleep(0.2)
    log.error("%s; %s", REMOVED, initial_cluster.HOW_TO_RETURN)
    os.kill(os.getpid(), signal.SIGTERM)
