"""The command `raftkv recover`, which makes a new cluster of one member within the directory of a stopped node.

It takes the node's own arguments and environment. Each run makes the same plan with the same checks. Without a token it
reports the plan, and with the token of that report (recovery_token.py) it carries it out (storage/replacement.py).
"""

import argparse
import gc
import os
import socket
import sys
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Final

from raftkv.common.protocol.addresses import canonical, parse_members
from raftkv.common.protocol.endpoints import parse_endpoints
from raftkv.common.rpc.tls.files import TlsError
from raftkv.common.rpc.tls.members import MemberTls
from raftkv.common.system import shell
from raftkv.common.system.units import show_keys
from raftkv.core.raft.types import NO_MEMBERS, ORIGIN, Configuration, LogPosition
from raftkv.core.state.machine import FrozenState
from raftkv.core.storage.damage import is_damage
from raftkv.core.storage.data_directory import (
    RECOVERY,
    DataDirectory,
    NoStoppedNode,
    files_of,
    make_directories,
    read_identity,
)
from raftkv.core.storage.directory_lock import DirectoryLock
from raftkv.core.storage.disk import OS_DISK, belongs_to_root, disk_errors, share_access
from raftkv.core.storage.diverged import DIVERGED
from raftkv.core.storage.interface import Identity, StorageError
from raftkv.core.storage.replacement import locked, member_files, replace_files
from raftkv.core.storage.superseded import SUPERSEDED
from raftkv.server.config import ConfigError, NodeConfig, load_config
from raftkv.server.node.tls import member_tls, server_tls
from raftkv.server.peers.bootstrap.auto_id import find_address, find_id
from raftkv.server.peers.bootstrap.drivers.joining import RemotePeers
from raftkv.server.peers.bootstrap.lineage import (
    Lineage,
    check_recovery,
    check_setting_aside,
    lineage_in_place,
    lineage_of,
    overlap,
)
from raftkv.server.peers.bootstrap.succession import is_new_cluster
from raftkv.server.peers.bootstrap.types import Peers, Stop
from raftkv.tools.console.arguments import Paragraphs, Parser, WrongUsage, default_directory, path
from raftkv.tools.console.program import Failed, exit_status, print_result
from raftkv.tools.daemon.arguments import AUTO, add_node_arguments, with_environment
from raftkv.tools.datadir.backup_source import doubts, kept_folders, read_source
from raftkv.tools.datadir.main import add_replaces_original, notes_on
from raftkv.tools.datadir.recovery_token import name_directory, token_for, use_up
from raftkv.tools.datadir.restore import (
    Backup,
    Survivor,
    bumped,
    memory_warning,
    new_cluster_id,
    read_until_damage,
    unused_revision,
    write_member,
)

PROGRAM: Final = "raftkv recover"
_DESCRIPTION: Final = """\
Creates a new one-member cluster after the loss of a majority, from this member's data or from a backup. Run it with
the arguments or the environment of the stopped node. The first run only prints a report with a token. To make the
change, repeat the command with --confirm TOKEN. Recover exactly one member, and run the command with --set-aside
for all others. The old files are kept."""
_EPILOG: Final = """\
A token is valid only for one data directory, and only while the last entry of its log is unchanged. Any attempt uses
the token up, so a job that accidentally runs again does nothing.

If the log is damaged, the command offers to keep the entries before the damage, and reports what would be lost. If
the disk reports an I/O error, the whole affected log file counts as damaged. Copying the file with ddrescue may save
more of it. If a crash or a full disk interrupts the command, the node starts with either the old state or the new
state.

--backup also reads the backups of older versions, and the files of `etcdctl snapshot save`. If you give it a folder
of backups, it lists the newest ones."""
_AGAIN: Final = "run the command without --confirm for a new report"
_MAY_SERVE: Final = "the old cluster may still serve there: stop it, or give this command the node's TLS settings"
_UNUSABLE_TLS: Final = (
    "make sure that all old members are stopped, since this command may be unable to ask them; the node starts only "
    "with valid TLS files"
)
_OWNED_BY_ROOT: Final = (
    "the directory and its files belong to root; if the node has another user, give them to that one"
)
_RUN_INIT: Final = "once it serves, run `raftkv init` if you use the folder of `raftkv setup`, to record the new id"


@dataclass(frozen=True, slots=True)
class _Node:
    """The node's id, directory and addresses, according to its arguments and environment."""

    id: int
    directory: Path
    listed: Mapping[int, str]
    address: str
    """The node's peer address; empty if the settings do not tell which of `listed` is its own."""


@dataclass(frozen=True, slots=True)
class _Contents:
    """The contents of the node's data directory, with the lines that report them."""

    report: Sequence[str]
    identity: Identity | None = None
    configuration: Configuration = NO_MEMBERS
    last: LogPosition = ORIGIN
    term: int = 0
    revision: int = 0
    state: FrozenState | None = None


@dataclass(frozen=True, slots=True)
class _Plan:
    report: Sequence[str]
    details: object
    """The details of the plan that the token confirms."""
    write: Callable[[str], None]
    result: Sequence[str]


def main(argv: Sequence[str]) -> int:
    """Run `raftkv recover`.

    Returns the exit status: 0 reported or done, 1 refused or failed, 2 wrong arguments or settings.
    """
    return exit_status(PROGRAM, lambda: print_result("\n".join(_run(argv)), f"{PROGRAM}: cannot write its result"))


def _parser() -> Parser:
    parser = Parser(prog=PROGRAM, description=_DESCRIPTION, epilog=_EPILOG, formatter_class=Paragraphs)
    parser.add_argument(
        "--confirm", metavar="TOKEN", help="carry out the changes described in the report that has this token"
    )
    source = parser.add_mutually_exclusive_group()
    source.add_argument("--backup", type=path, metavar="FILE", help="take the data from this backup or data directory")
    source.add_argument(
        "--set-aside",
        action="store_true",
        help="only move the old data aside, so that this node can join the recovered cluster",
    )
    parser.add_argument(
        "--even-if-superseded",
        action="store_true",
        help="recover this member even if it was stopped because another cluster had superseded its own",
    )
    parser.add_argument("--address", help="host:port of the recovered member (default: its previous address)")
    add_replaces_original(parser)
    add_node_arguments(parser)
    return parser


def _run(argv: Sequence[str]) -> list[str]:
    arguments = with_environment(_parser().parse_intermixed_args(argv), os.environ)
    node = _node_in(arguments)
    if arguments.backup and os.path.realpath(files_of(str(arguments.backup))) == os.path.realpath(node.directory):
        # The backup is the node's own directory, so recover from that directory in place. If it were read as a backup,
        # this command's own lock would look like a running node.
        arguments.backup = None
    try:
        with disk_errors(str(node.directory)):
            name = "" if arguments.confirm is None else use_up(node.directory, arguments.confirm)
            if arguments.confirm is not None and not name:
                raise Failed(f"{node.directory}: the token is mistyped, used up, or for another directory; {_AGAIN}")
            _require_directory(node.directory, bool(arguments.backup))
        with locked(node.directory) as lock:
            return _report_or_act(arguments, node, lock, name)
    except NoStoppedNode as error:
        raise Failed(str(error)) from None
    except StorageError as error:
        is_decided = os.path.exists(node.directory / RECOVERY)
        advice = "start the node, which completes the recovery" if is_decided else _AGAIN
        raise Failed(f"{error.problem}; no data is lost: correct that, and {advice}") from None


def _node_in(arguments: argparse.Namespace) -> _Node:
    if arguments.addresses and arguments.join:
        raise WrongUsage("give either the addresses of all founding members, or --join and those of some members")
    words = arguments.addresses or arguments.join
    listed = parse_members(words)
    if arguments.id == AUTO:
        id = find_id(socket.gethostname(), words, listed)
        address = find_address(id, words, listed)
    else:
        id = arguments.id
        address = "" if arguments.join else listed.get(arguments.id, "")
    return _Node(id, Path(files_of(str(arguments.data_dir or default_directory(id)))), listed, address)


def _require_directory(directory: Path, may_create: bool) -> None:
    if directory.exists():
        return
    if not may_create:
        raise Failed(f"{directory}: there is no such directory; name the node's data directory, or give --backup")
    missing = [each for each in (directory.absolute(), *directory.absolute().parents) if not each.exists()]
    make_directories(OS_DISK, os.path.abspath(directory))
    for each in missing:
        share_access(missing[-1].parent.stat(), each)


def _report_or_act(arguments: argparse.Namespace, node: _Node, lock: DirectoryLock, name: str) -> list[str]:
    """Make the plan, and report it or carry it out.

    `name` is the directory's random name from the confirmed token. If it is empty, the plan is only reported.
    """
    config = load_config(arguments.config, os.environ)
    tls, tls_problem = _usable_tls(config)
    refusals: list[str] = []
    peers = RemotePeers(tls, config.transport, refusals.append)
    old = _read(node)
    has_files = bool(member_files(node.directory))
    if arguments.set_aside and not has_files:
        return [*old.report, "there is nothing to set aside"]
    if arguments.backup:
        # Drop the directory's state, so that it is not in memory together with the backup's state.
        old = replace(old, state=None)
        gc.collect()  # its state machine has reference cycles
    if arguments.set_aside:
        plan = _plan_setting_aside(node, old, peers)
    else:
        plan = _plan_recovery(arguments, node, old, peers, config)
    warnings = [*_warn_of_founding(arguments, node)] if config.founding != "init" else []
    if tls_problem:
        warnings.append(f"warning: {_UNUSABLE_TLS}: {tls_problem}")
    details = plan.details, old.identity and old.identity.incarnation
    token = token_for(node.id, name or name_directory(node.directory), old.last, details)
    if not name:
        return [
            *old.report,
            *plan.report,
            # A refusal is only a warning: a foreign server at an old address would otherwise prevent the recovery for
            # ever.
            *(f"warning: {refusal}; {_MAY_SERVE}" for refusal in refusals),
            *warnings,
            f"no data has been changed; to go ahead, repeat this command with --confirm {token}",
        ]
    if token != arguments.confirm.strip():
        problem = "the token is incomplete, for another end of the log, or for other options"
        raise Failed(f"{node.directory}: {problem}; {_AGAIN}")
    kept = replace_files(lock, plan.write)
    return [
        *([f"the old files of member {node.id} are in {kept}"] if has_files else []),
        *([f"`raftkv EXPORT --backup {shell.quote(str(kept))}` prints their keys"] if old.last.index else []),
        *([_OWNED_BY_ROOT] if belongs_to_root(kept.stat()) else []),
        *plan.result,
        *([_RUN_INIT] if config.founding == "init" and not arguments.set_aside else []),
        *warnings,
    ]


def _usable_tls(config: NodeConfig) -> tuple[MemberTls | None, str]:
    """Return the TLS settings for asking the old members, and any problem with the TLS files.

    An expired certificate must not prevent a recovery. A member that still runs then refuses the call, and the report
    warns of that.
    """
    try:
        tls = server_tls(config)
    except ConfigError as error:
        # The files for clients are unusable, but the connections between members may have their own certificate.
        with suppress(ConfigError, TlsError):
            return member_tls(config, None), str(error)
        return None, str(error)
    return tls.members if tls else None, ""


def _warn_of_founding(arguments: argparse.Namespace, node: _Node) -> Iterator[str]:
    if arguments.addresses and len(node.listed) > 1:
        yield (
            "warning: with these settings, nodes that have lost their data can start a new, empty cluster; before you "
            "start any, put --join before the addresses on all of them, or rename RAFTKV_MEMBERS to RAFTKV_JOIN"
        )


# ---- the directory ---------------------------------------------------------------------------------------------------


def _read(node: _Node) -> _Contents:
    member = f"member {node.id} in {node.directory}"
    identity = read_identity(node.directory)
    if identity is not None and identity.member_id != node.id:
        raise Failed(f"{node.directory}: belongs to node {identity.member_id}, not to node {node.id}; correct the id")
    if not member_files(node.directory):
        return _Contents([f"{member} has no data{_except_set_aside(node.directory)}"])
    try:
        found = read_until_damage(DataDirectory(str(node.directory)))
    except StorageError as error:
        if not is_damage(error):
            raise
        return _Contents([f"{member} can't be read: {error.problem}"], identity)
    last = found.last
    state = found.state
    if not last.index:
        rest = f" before its damage: {found.damage}" if found.damage else _except_set_aside(node.directory)
        return _Contents([f"{member} has no data{rest}"], identity)
    summary = (
        f"{member} has {show_keys(len(state.records))} of cluster {state.cluster_id.hex()[:8]}, and its log ends with "
        f"entry {last.index} of term {last.term}"
    )
    report = [summary, *_doubts(found, node.directory)]
    return _Contents(report, identity, found.configuration, last, found.term, state.revision, state)


def _except_set_aside(directory: Path) -> str:
    names = kept_folders(directory)
    return f", except those that were set aside in {', '.join(names)}" if names else ""


def _doubts(found: Survivor, directory: Path) -> Iterator[str]:
    if found.state.ancestors:
        ancestors = ", ".join(each.hex()[:8] for each in found.state.ancestors)
        yield f"that cluster is later than {ancestors}, whatever their members' terms and entries are"
    yield from (f"warning: {doubt}" for doubt in doubts(found, directory))


# ---- the plans -------------------------------------------------------------------------------------------------------


def _plan_setting_aside(node: _Node, old: _Contents, peers: Peers) -> _Plan:
    stored = old.identity
    directory = node.directory
    if stored and old.last.index and not any((directory / mark).exists() for mark in (SUPERSEDED, DIVERGED)):
        voted_for = DataDirectory(str(directory)).read_metadata().hard_state.voted_for
        addresses = [*node.listed.values()]
        if not _is_elsewhere(node, old):
            addresses += old.configuration.addresses.values()
        try:
            is_new = is_new_cluster(stored, old.configuration, voted_for)
            check_setting_aside(stored, is_new, dict.fromkeys(addresses), peers)
        except Stop as reason:
            raise Failed(f"{directory}: is not set aside, since {reason}") from None
    address = stored.own_address if stored and not _is_elsewhere(node, old) else node.address or "<address>"
    report = ["its files would move into a folder of that directory; do this only if you recover another member"]
    if old.configuration.voters == {node.id}:
        report.append("warning: it is the only voter of its cluster, so these files may be the only copy of its writes")
    return _Plan(
        report,
        "set aside",
        lambda folder: None,
        [f"when the recovered member serves, run MEMBER ADD {node.id}={address} in the client, and start this node"],
    )


def _plan_recovery(
    arguments: argparse.Namespace, node: _Node, old: _Contents, peers: Peers, config: NodeConfig
) -> _Plan:
    if (node.directory / SUPERSEDED).exists() and not arguments.even_if_superseded:
        raise Failed(
            f"{old.report[0]}, but it is superseded: another cluster has taken its place, and may have newer writes; "
            "recover a member of that one, or add --even-if-superseded"
        )
    if arguments.backup and (warning := memory_warning(str(arguments.backup))):
        print(f"warning: {warning}", file=sys.stderr)
    backup = read_source(str(arguments.backup), _no_progress) if arguments.backup else None
    if (state := backup.state if backup else old.state) is None:
        raise Failed(f"{old.report[0]}; recover another member, or give --backup")
    members = parse_members([f"{node.id}={arguments.address or _own_address(node, old, backup, config)}"])
    lineage = _lineage(arguments, node, old, backup, members).descending_from(*state.ancestors, state.cluster_id)
    try:
        check_recovery(members[node.id], lineage, peers)
    except Stop as reason:
        advice = "let this node join it (--set-aside empties its directory), or first stop all members of that cluster"
        raise Failed(f"{old.report[0]}, and is not recovered, since {reason}; {advice}") from None
    former_id = state.cluster_id or (old.identity.cluster_id if old.identity else b"")
    cluster_id = new_cluster_id(b"", members, former_id, lineage.is_copy)
    term = max(old.term, state.applied_term)
    new = bumped(state, unused_revision(max(old.revision, state.revision)) - state.revision)
    source = f"the backup of cluster {state.cluster_id.hex()[:8] or '(not known)'}" if backup else "its log"
    made = f"member {node.id} alone at {members[node.id]}, with {show_keys(len(state.records))} from {source}"
    return _Plan(
        [
            f"a recovery would make a new cluster of {made}; every write after entry {state.applied_index} is lost",
            *(f"warning: {warning}" for warning in (backup.warnings if backup else ())),
            *(() if arguments.address or node.address or old.identity else _warn_of_move(members[node.id], config)),
            *notes_on(lineage),
            "recover only one member" + ("" if backup else ": that with the highest term, and then the highest entry"),
        ],
        (members, backup and backup.fingerprint, lineage.replaces_original),
        lambda folder: write_member(folder, new, term, node.id, members, cluster_id, lineage, _no_progress),
        [
            f"made the new cluster {cluster_id.hex()} of {made}",
            *notes_on(lineage),
            f"run `{PROGRAM} --set-aside` for each other member that has data, and start the nodes",
            "then add the other members with MEMBER ADD, as their logs say, and restart your programs",
        ],
    )


def _warn_of_move(address: str, config: NodeConfig) -> Iterator[str]:
    """Warn if the member's address, which is known only from the backup, is on another host than its client address.

    This is no reason to refuse, since clients may use another network.
    """
    hosts = {canonical(each.address).rpartition(":")[0] for each in parse_endpoints(config.client_advertise)}
    if hosts and canonical(address).rpartition(":")[0] not in hosts:
        yield (
            f"warning: the backup has this member at {address}, but its clients use {config.client_advertise}; if it "
            "has moved since, add --address HOST:PORT --replaces-original, with its new address for members"
        )


def _is_elsewhere(node: _Node, old: _Contents) -> bool:
    """Whether the directory seems to be a copy of another site's, such as a volume in another namespace."""
    if old.identity is None or not node.address:
        return False
    stored = old.identity
    known = [stored.own_address, *stored.members.values(), *stored.former_peers, *old.configuration.addresses.values()]
    return not overlap(known, node.listed.values())


def _own_address(node: _Node, old: _Contents, backup: Backup | None, config: NodeConfig) -> str:
    if old.identity is not None:
        if _is_elsewhere(node, old):
            raise Failed(
                f"{node.directory}: has the address {old.identity.own_address}, but the settings have {node.address}; "
                f"name the right one with --address; {_advice_on_new_address(node.address)}"
            )
        return old.identity.own_address
    former = backup.configuration.addresses if backup else {}
    if address := node.address or (overlap(former.values(), node.listed.values()) and former.get(node.id)):
        return address
    advice = _advice_on_new_address(_likely_address(config))
    raise WrongUsage(f"neither the settings nor the data have the address of member {node.id}; {advice}")


def _advice_on_new_address(address: str) -> str:
    return (
        f"to take the lost cluster's place at a new address for members, add --address {address} --replaces-original "
        "(--address alone makes a separate copy)"
    )


def _likely_address(config: NodeConfig) -> str:
    """Guess the node's peer address, for an error's advice.

    The guess may be wrong: behind NAT, or with a separate network for members, the peers reach the node at another
    address.
    """
    advertised = [each.address for each in parse_endpoints(config.client_advertise) if not each.is_unix]
    for own in parse_endpoints(config.listen):
        host = (next(iter(advertised), "") if own.lacks_host else own.address).rpartition(":")[0]
        return f"{host or 'HOST'}:{own.address.rpartition(':')[2]}"
    return "HOST:PORT"


def _lineage(
    arguments: argparse.Namespace, node: _Node, old: _Contents, backup: Backup | None, members: Mapping[int, str]
) -> Lineage:
    replaces = arguments.replaces_original
    sources = []
    originals = [*backup.configuration.addresses.values()] if backup else []
    if backup:
        sources.append(lineage_of(backup.configuration, members, None, replaces))
    if stored := old.identity:
        addresses = {**old.configuration.addresses, node.id: stored.own_address}
        sources.append(lineage_of(replace(old.configuration, addresses=addresses), members, stored, replaces))
        originals += addresses.values()
    listed = node.listed
    if all(source.is_copy for source in sources) and overlap(listed.values(), originals):
        if overlap(listed.values(), members.values()):
            # The node's settings list both its new address and members of the original cluster. So only this member has
            # moved, and the new cluster is not a copy.
            return replace(lineage_in_place(sources, members, listed), is_copy=False)
        # The settings list the original cluster's members, which a copy must never contact.
        listed = {}
    return lineage_in_place(sources, members, listed)


def _no_progress(step: str, done: int, total: int) -> None: ...
