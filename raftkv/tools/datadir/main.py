"""The commands of `raftkv` that show, create and change data directories of stopped nodes.

    dump                prints a data directory, as storage.py does in a clone
    restore             creates the data directory of one member of a new cluster from a backup or etcd's snapshot
    force-new-cluster   creates a cluster of one member from a member's directory, if the majority is lost for ever
    set-addresses       changes all members' addresses in one member's directory, after all members have moved

Exit status 2: wrong arguments. 1: the command failed, and one line on stderr says why and what to do.
"""

import argparse
import re
import sys
from collections.abc import Mapping, Sequence
from contextlib import ExitStack, closing, suppress
from pathlib import Path
from typing import Final, NamedTuple

from raftkv.common.protocol.addresses import canonical, check_reachable, parse_members
from raftkv.common.protocol.revisions import to_etcd
from raftkv.common.system import shell
from raftkv.common.system.progress import TransientLine
from raftkv.common.system.units import show_keys
from raftkv.core.raft.log import configurations_of
from raftkv.core.raft.types import Configuration
from raftkv.core.state.machine import FrozenState
from raftkv.server.peers.bootstrap.lineage import Lineage, lineage_of
from raftkv.tools.console.arguments import (
    Parser,
    WrongUsage,
    check_is_member,
    default_directory,
    member_id,
    path,
    whole_number,
)
from raftkv.tools.console.program import Failed, exit_status, print_result
from raftkv.tools.daemon.initial_cluster import initial_cluster
from raftkv.tools.datadir import id_exchange
from raftkv.tools.datadir.backup_source import read_source
from raftkv.tools.datadir.dump import add_dump_arguments, print_directory
from raftkv.tools.datadir.member_directory import MemberDirectory
from raftkv.tools.datadir.restore import (
    IS_COPY,
    Backup,
    Survivor,
    bumped,
    check_cluster_id,
    check_directory,
    fingerprint_of,
    make_directory,
    memory_warning,
    new_cluster_id,
    opened_storage,
    read_survivor,
    unused_revision,
)
from raftkv.tools.subcommands import TOOLS

CONFIRMATION: Final = "--accept-that-acknowledged-writes-may-be-lost"
_SAME_REVISIONS: Final = (
    "warning: if the old cluster had later writes, their revisions are used twice, so watches may miss changes and "
    "tokens of locks go back; to prevent that, begin again with --bump-revision 1000000000"
)
_MAX_BUMP: Final = 10**16 - 1
"""The largest --bump-revision. It is above the revisions that `raftkv recover` sets, and small enough that revisions
fit into 64 bits after hundreds of restores."""


class _NewCluster(NamedTuple):
    """What the restores of all members must agree on."""

    id: bytes
    bump: int
    """The number that is added to the revision."""

    def options(self) -> list[str]:
        return ["--cluster-id", self.id.hex(), "--bump-revision", str(self.bump)]


def main(argv: Sequence[str] | None = None, program: str = "raftkv") -> int:
    """Run the command. Returns the exit status: 0 done, 1 failed, 2 wrong arguments, 130 ended by Ctrl-C."""
    return exit_status(program, lambda: _run(program, sys.argv[1:] if argv is None else argv))


def _run(program: str, words: Sequence[str]) -> int:
    is_named = any(word.partition("=")[0] == "--name" for word in words)
    arguments = _parser(program, is_named).parse_args(words, argparse.Namespace(program=program))
    if arguments.run is None:
        return print_directory(program, arguments)
    return print_result("\n".join(arguments.run(arguments)), f"{program}: done, but cannot write what to do next")


def _parser(program: str, is_named: bool) -> argparse.ArgumentParser:
    """Build the parser. `is_named` says that --name is given, which makes the id and the addresses of `restore`
    optional.

    Otherwise they are required, since argparse allows no option between optional positional arguments.
    """
    parser = Parser(prog=program, description="Creates and changes data directories of nodes that are not running.")
    commands = parser.add_subparsers(required=True, metavar="COMMAND")

    def add_command(name: str) -> argparse.ArgumentParser:
        return commands.add_parser(name, help=TOOLS[name].does, description=TOOLS[name].does)

    dump = add_command("dump")
    add_dump_arguments(dump)
    dump.set_defaults(run=None)
    restore = add_command("restore")
    restore.epilog = (
        "If the ids are not 1, 2, 3 and so on, write an address as 4=10.0.0.4:2380, both here and when you start the "
        "nodes. If BACKUP is the data directory of a stopped etcd, use copies of the same member's directory on all "
        "machines. Unlike a snapshot, a directory has no hash, so a damaged value is not noticed. If etcd has crashed, "
        "its log may have writes that its database lacks, and the directory is refused. To accept the loss of those "
        "writes, name its file member/snap/db instead."
    )
    restore.add_argument(
        "backup",
        type=path,
        metavar="BACKUP",
        help="a file written by BACKUP or `etcdctl snapshot save`, or etcd's data",
    )
    restore.add_argument("id", nargs="?" if is_named else None, type=member_id, help="the id of the member to restore")
    restore.add_argument(
        "addresses",
        nargs="*" if is_named else "+",
        metavar="address",
        help="host:port of each member of the new cluster",
    )
    source = restore.add_mutually_exclusive_group()
    source.add_argument(
        "--together",
        action="store_true",
        help="restore all members at the same time, and let them agree on a cluster id; the member with the lowest id "
        "listens at its address, and sends the id and the bump of the revision to the others",
    )
    source.add_argument(
        "--cluster-id",
        type=_cluster_id,
        help="the cluster id that was printed when the first member was restored; give the printed bump too",
    )
    restore.add_argument("--data-dir", type=path, help="the directory to create (default: data/node-<id>)")
    etcd = restore.add_argument_group(
        "for raftkv-etcd", "Use these flags, as in etcd's command line, instead of the id and the addresses."
    )
    etcd.add_argument("--name", help="the member to restore; the default directory is then NAME.etcd")
    etcd.add_argument("--initial-cluster", default="", metavar="NAME=URL,...", help="the members' peer URLs")
    etcd.add_argument("--initial-advertise-peer-urls", default="", metavar="URL", help="this member's peer URL")
    etcd.add_argument("--initial-cluster-token", metavar="TEXT", help="has no effect: the cluster gets a random id")
    restore.set_defaults(run=_restore)
    force = add_command("force-new-cluster")
    force.add_argument("directory", type=path, metavar="OLD_DIR", help="the data directory; it is not changed")
    force.add_argument("--data-dir", type=path, required=True, metavar="NEW_DIR", help="the directory to create")
    force.add_argument("--address", help="host:port of the new member (default: its previous address)")
    force.add_argument(
        CONFIRMATION,
        dest="is_confirmed",
        action="store_true",
        help="confirm that writes may be lost; without this option, the command changes nothing",
    )
    force.set_defaults(run=_force_new_cluster)
    for command in (restore, force):
        add_replaces_original(command)
        command.add_argument(
            "--bump-revision",
            type=whole_number(0, _MAX_BUMP),
            metavar="N",
            help="add N to the revision, and drop the history. By default, N is so large that no revision or lock "
            "token is used twice; for data in etcd's format it is 0, which keeps the revision and the history",
        )
    move = add_command("set-addresses")
    move.add_argument("directory", type=path, metavar="DIR", help="the member's data directory")
    move.add_argument("addresses", nargs="+", metavar="address", help="the new host:port of each member, or id=address")
    move.add_argument("--cluster-id", type=_cluster_id, help="the cluster id that was printed for the first member")
    move.set_defaults(run=_set_addresses)
    return parser


def add_replaces_original(parser: argparse.ArgumentParser) -> None:
    parser.add_argument(
        "--replaces-original",
        action="store_true",
        help="treat a cluster at new addresses as a replacement instead of a copy: it does not start while the "
        "original is serving, and reports the original if it returns",
    )


def notes_on(lineage: Lineage) -> list[str]:
    if lineage.is_copy:
        return [f"{IS_COPY}; if it is to take the original's place, make it with --replaces-original instead"]
    if lineage.replaces_original and not lineage.former_peers:
        return ["--replaces-original has no effect: these data name no other address of the original"]
    return [f"it watches for the original at {', '.join(lineage.former_peers)}"] if lineage.replaces_original else []


def _cluster_id(text: str) -> bytes:
    with suppress(ValueError):
        if len(cluster_id := bytes.fromhex(text)) == 16:
            return cluster_id
    raise argparse.ArgumentTypeError(f"{text!r} is not a cluster id: 32 hexadecimal digits")


# ---- restore ---------------------------------------------------------------------------------------------------------


def _restore(arguments: argparse.Namespace) -> list[str]:
    is_named = arguments.name is not None
    if is_named and arguments.id is None:
        cluster = initial_cluster(arguments.name, arguments.initial_cluster, arguments.initial_advertise_peer_urls)
        arguments.id = cluster.own_id
        arguments.addresses = cluster.addresses
        arguments.data_dir = arguments.data_dir or Path(f"{arguments.name}.etcd")
    elif is_named or arguments.initial_cluster or arguments.initial_advertise_peer_urls:
        raise WrongUsage("give either an id and all addresses, or --name and --initial-cluster (--help tells more)")
    members = parse_members(arguments.addresses)
    member = arguments.id
    check_is_member(member, members)
    check_reachable(members)
    directory = str(arguments.data_dir or default_directory(member))
    files = _files_for_etcd(directory) if is_named else directory
    check_directory(files)
    found, new = _make_member(arguments, members, files)
    lines = [
        f"restored {_describe(found, bumped(found.state, new.bump))}, into {directory}",
        f"it belongs to member {member} of the new cluster {new.id.hex()}",
        *notes_on(lineage_of(found.configuration, members, None, arguments.replaces_original)),
        *([] if new.bump else [_SAME_REVISIONS]),
    ]
    others = [other for other in sorted(members) if other != member]
    is_first = others and arguments.cluster_id is None and not arguments.together
    if is_named:
        lines += [f"now the same for the other members, with {' '.join(new.options())}"] if is_first else []
        return [*lines, "when all are restored, start raftkv-etcd with etcd's command line"]
    if is_first:
        lines += ["now the same for the other members, each on its machine, with a copy of the backup:"]
        for other in others:
            words = [str(arguments.backup), str(other), *arguments.addresses, *new.options()]
            if arguments.replaces_original:
                words += ["--replaces-original"]
            if arguments.data_dir:
                words += ["--data-dir", _directory_of(other, member, arguments.data_dir)]
            lines.append(f"  {arguments.program} restore {shell.join(words)}")
    return [
        *lines,
        f"when all are restored, start member {member} with",
        f"  {_start(member, arguments.addresses, directory)}",
    ]


def _files_for_etcd(path: str) -> str:
    """Return the folder for the node's files within a data directory of `raftkv-etcd`.

    Installers may keep their own files in that directory, but it must not hold a member's data.
    """
    directory = MemberDirectory(Path(path))
    try:
        if not directory.is_empty:
            raise Failed(f"{path}: is not empty: it holds the data of a member; move it aside first")
    except OSError as error:
        raise Failed(f"{path}: {error.strerror}; name a new directory") from None
    return str(directory.files)


def _make_member(
    arguments: argparse.Namespace, members: Mapping[int, str], directory: str
) -> tuple[Backup, _NewCluster]:
    """Read the backup, and write the member's directory."""
    member = arguments.id
    first, *others = sorted(members)
    with ExitStack() as opened:
        line = opened.enter_context(closing(TransientLine(sys.stderr)))

        def progress(step: str, done: int, total: int) -> None:
            line.show(f"{step}: {min(100 * done // total, 99)}%" if total else step)

        def say(text: str) -> None:
            line.close()
            print(f"{arguments.program}: {text}", file=sys.stderr)

        hands_out = arguments.together and member == first and others
        listener = opened.enter_context(id_exchange.listen(members[first])) if hands_out else None
        if warning := memory_warning(str(arguments.backup)):
            say(f"warning: {warning}")
        found = read_source(str(arguments.backup), progress)
        lineage = lineage_of(found.configuration, members, None, arguments.replaces_original)

        def write(cluster_id: bytes | None, default_bump: int) -> _NewCluster:
            bump = default_bump if arguments.bump_revision is None else arguments.bump_revision
            # All members need the same bump. It is part of the checksum in the cluster's id, so another is refused.
            fingerprint = fingerprint_of(found, bump)
            state = bumped(found.state, bump)
            cluster_id = cluster_id or new_cluster_id(fingerprint, members, state.cluster_id, lineage.is_copy)
            check_cluster_id(cluster_id, fingerprint, members)
            make_directory(directory, state, state.applied_term, member, members, cluster_id, lineage, progress)
            return _NewCluster(cluster_id, bump)

        if arguments.together and member != first:
            say(f"waits until you run this command for member {first} too, at {members[first]}")
            new = id_exchange.fetch(members[first], member, write)
        elif found.is_from_etcd:  # as with etcdutl, the revision is raised only on request
            new = write(arguments.cluster_id, 0)
        elif arguments.cluster_id and arguments.bump_revision is None:
            raise WrongUsage(
                "--cluster-id needs --bump-revision too: give the number that the first member's restore has printed, "
                "or 0 if it has printed none"
            )
        else:
            new = write(arguments.cluster_id, _default_bump(found.state))
        for warning in found.warnings:
            say(f"warning: {warning}")
        if listener is not None:
            instead = " ".join(new.options())
            say(f"member {member} is restored, and waits until you restore the others too (or give them {instead})")
            if missing := id_exchange.hand_out(listener, new.id, new.bump, others):
                raise Failed(f"member {missing[0]} has not fetched the cluster id; restore it with {instead} instead")
    return found, new


def _default_bump(state: FrozenState) -> int:
    return unused_revision(state.revision) - state.revision


def _describe(found: Backup, state: FrozenState) -> str:
    keys = show_keys(len(state.records))
    if not found.is_from_etcd:
        return f"{keys}, as of log entry {state.applied_index}"
    auth = state.auth
    return (
        f"{keys} at revision {to_etcd(state.revision)} (changes in the history: {len(state.history)}, leases: "
        f"{len(state.leases)}, users: {len(auth.users)}, roles: {len(auth.roles)}, authentication: "
        f"{'on' if auth.enabled else 'off'})"
    )


def _directory_of(other: int, member: int, directory: Path) -> str:
    """Name the directory of the member `other` like that of `member`: `node-2` for member 2 if member 1 has `node-1`.
    Returns a placeholder if the name does not contain the id."""
    parts = re.split(rf"(?<![0-9]){member}(?![0-9])", directory.name)
    if len(parts) == 1:
        return "DIRECTORY"
    return str(directory.with_name(f"{str(member).join(parts[:-1])}{other}{parts[-1]}"))


def _start(member: int, addresses: Sequence[str], directory: str) -> str:
    words = ["raftkv-node", str(member), *addresses]
    if Path(directory) != default_directory(member):
        words += ["--data-dir", directory]
    return shell.join(words)


# ---- force-new-cluster -----------------------------------------------------------------------------------------------


def _force_new_cluster(arguments: argparse.Namespace) -> list[str]:
    old, new = str(arguments.directory), str(arguments.data_dir)
    check_directory(new)
    survivor = read_survivor(old)
    member = survivor.identity.member_id
    address = arguments.address or survivor.address
    members = parse_members([f"{member}={address}"])
    if not arguments.is_confirmed:
        raise Failed(f"{_what_may_be_lost(old, survivor)}. To go ahead, add {CONFIRMATION}")
    lineage = lineage_of(survivor.configuration, members, survivor.identity, arguments.replaces_original)
    cluster_id = new_cluster_id(b"", members, survivor.state.cluster_id, lineage.is_copy)
    bump = _default_bump(survivor.state) if arguments.bump_revision is None else arguments.bump_revision
    make_directory(new, bumped(survivor.state, bump), survivor.term, member, members, cluster_id, lineage)
    keys = show_keys(len(survivor.state.records))
    return [
        f"made a new cluster {cluster_id.hex()} of member {member} alone, with {keys}, in {new}",
        f"{old} is unchanged; do not start a node on it, or any other member of the old cluster",
        *notes_on(lineage),
        *([] if bump else [_SAME_REVISIONS]),
        "start the new one with",
        f"  {_start(member, [f'{member}={address}'], new)}",
        'then restart your programs, and add the other members, as "Loss of a majority" in the manual says',
    ]


def _what_may_be_lost(directory: str, survivor: Survivor) -> str:
    """Return one line that warns of the writes that may be lost."""
    last = survivor.last
    committed = survivor.commit_index
    words = [f"{directory}: ends with entry {last.index} of term {last.term}", "No new cluster has been made yet"]
    if last.index > committed:
        words += [f"It would keep entries {committed + 1} to {last.index}, which may be unacknowledged"]
    words += [
        f"If you make it, every acknowledged write after entry {last.index} is lost for good, as are client sessions",
        "Do this only if the old cluster can never have a majority again",
    ]
    return ". ".join(words)


# ---- set-addresses ---------------------------------------------------------------------------------------------------


def _set_addresses(arguments: argparse.Namespace) -> list[str]:
    """Change the addresses in the file `identity`. Term, vote and log stay the same."""
    members = parse_members(arguments.addresses)
    check_reachable(members)
    directory = str(arguments.directory)
    cluster_id = arguments.cluster_id
    with opened_storage(directory) as storage:
        identity = storage.identity
        me = identity.member_id
        if cluster_id and identity.cluster_id and cluster_id != identity.cluster_id:
            raise Failed(f"{directory}: belongs to another cluster, {identity.cluster_id.hex()}; nothing was changed")
        founding = Configuration(frozenset(identity.members), addresses=identity.members)
        current = {me, *configurations_of(storage, founding).latest.members}
        missing = sorted(current - {*members})
        if missing:
            raise Failed(
                f"{directory}: knows member {missing[0]} too; give the addresses of all members, also of one that is "
                f"down ({missing[0]}=<address>)"
            )
        identity = identity.at_new_addresses(members)
        taken = {canonical(address) for address in members.values()}
        for removed, address in identity.members.items():
            if removed not in members and canonical(address) in taken:  # no node starts if two members share an address
                raise Failed(
                    f"{directory}: {address} is also the address of member {removed}, a founding member that was "
                    f"removed; give it any other address ({removed}=<address>)"
                )
        storage.change_identity(identity)
    lines = [
        f"{directory}: member {me} of cluster {identity.cluster_id.hex() or '(not known yet)'} is at {members[me]} now"
    ]
    if unknown := sorted({*members} - current - {*identity.members}):  # no error: this member's log may be behind
        lines += [f"it knows no member {unknown[0]}, and this command adds none: MEMBER ADD in the client does"]
    if cluster_id is None and len(members) > 1:
        lines += ["now the same for the other members, each on its machine, with its own data directory:"]
        words = [f"{m}={address}" for m, address in members.items()]
        words += ["--cluster-id", identity.cluster_id.hex()] if identity.cluster_id else []
        lines += [f"  {arguments.program} set-addresses DIRECTORY {shell.join(words)}"]
    founders = [f"{m}={address}" for m, address in identity.members.items()]
    others = ["--join", *([address for m, address in members.items() if m != me] or [members[me]])]
    return [
        *lines,
        f"when all have the new addresses, start member {me} with",
        f"  {_start(me, founders or others, directory)}",
    ]


if __name__ == "__main__":
    sys.exit(main())
