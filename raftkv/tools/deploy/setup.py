"""The program `raftkv setup`, which writes the files of a secured cluster. It changes only its folder.

Exit status 2: wrong arguments, and nothing has changed. 1: the command failed, and can be repeated.
"""

import argparse
import os
import re
from collections.abc import Sequence
from contextlib import suppress
from dataclasses import replace
from pathlib import Path
from typing import Final

from raftkv.client.access.layout import ADMIN, DESCRIPTION
from raftkv.common.system.units import parse_bytes, show_bytes
from raftkv.tools.console.arguments import Paragraphs, Parser, WrongUsage, add_ssh, path, seconds, whole_number
from raftkv.tools.console.program import exit_status, print_result
from raftkv.tools.deploy.editing.inventory import unrevoked_machines, with_inventory, with_revoked
from raftkv.tools.deploy.editing.issuing import KINDS
from raftkv.tools.deploy.editing.next_steps import Report
from raftkv.tools.deploy.editing.options import DEFAULT_MEMORY, LABEL, find_machine, find_removed, plan, taken_back
from raftkv.tools.deploy.editing.writing import write_folder
from raftkv.tools.deploy.folder import (
    ADMIN_USER,
    AT_ONCE,
    CA_DAYS,
    CA_STEPS,
    CLIENT_PORT,
    DAYS,
    FORMS,
    Description,
    exposed_keys,
    file_errors,
    locked,
    read_certificates,
    read_description,
)
from raftkv.tools.deploy.members import safety
from raftkv.tools.deploy.rendering.node_settings import MAX_MEMORY, MIN_MEMORY
from raftkv.tools.deploy.ssh.tunnels import through_ssh

_PROGRAM: Final = "raftkv setup"
_ABOUT: Final = """\
Writes the certificates, settings and services of a secured cluster: a folder for each machine, and one for the
administrator. It remembers your options, deletes no key, and can be repeated. It changes no machine, but --remove,
--move and --replace-cas ask the members whether a step is safe."""
_EPILOG: Final = """\
Until `raftkv apply` has removed a machine, --add with the same host undoes --remove. Before you add a former machine
again, move its /etc/raftkv and its data directory away.

--days and --name are saved in the folder, and apply to all later certificates. With --ssh-user, the commands that
are printed log in as that user, and use sudo.

You may edit the systemd units and the manifests in the folder. When this command updates such a file, it merges its
changes with yours, reports any conflict, and keeps your version with the suffix .old. If you have changed a
manifest's indentation, the command restores it in order to merge, and your comments are lost. It also repairs
scripts that have got CRLF line endings, for example from git."""


def main(argv: Sequence[str]) -> int:
    """Run `raftkv setup`, and return its exit status."""
    return exit_status(_PROGRAM, lambda: _run(_parser().parse_intermixed_args(argv)))


def _parser() -> Parser:
    parser = Parser(prog=_PROGRAM, description=_ABOUT, epilog=_EPILOG, formatter_class=Paragraphs)
    parser.add_argument("dir", type=path, metavar="DIR", help="a new folder, or one that this command has written")
    parser.add_argument(
        "hosts",
        nargs="*",
        default=[],
        metavar="HOST",
        help=f"each machine's name or IP address; with HOST:PORT, clients use that port instead of {CLIENT_PORT}, and "
        "members and monitoring use the next two ports; for Kubernetes, give pod names such as kv-0 kv-1 kv-2",
    )
    parser.add_argument("--for", dest="form", choices=FORMS, help="the system that runs the nodes (default: systemd)")
    parser.add_argument(
        "--memory",
        type=_memory,
        metavar="SIZE",
        help="memory for each node, which determines the size limits of the store (default: "
        f"{DEFAULT_MEMORY >> 30}GiB)",
    )
    parser.add_argument("--image", type=_image, help="container image for Compose and Kubernetes (default: raftkv)")
    parser.add_argument("--namespace", type=_namespace, help="Kubernetes namespace (default: default)")
    parser.add_argument(
        "--days",
        type=whole_number(1, CA_DAYS),
        help=f"number of days for which new certificates are valid (default: {DAYS})",
    )
    add = parser.add_argument
    add("--domain", help="the DNS domain of Kubernetes (default: cluster.local)")
    add(
        "--name",
        action="append",
        default=[],
        metavar="HOST",
        help="add a host name, such as a load balancer's, to the certificates of all nodes",
    )
    add("--drop-name", action="append", default=[], metavar="HOST", help="remove a name that --name has added")
    later = parser.add_argument_group("later changes")
    add = later.add_mutually_exclusive_group().add_argument
    add("--add", action=_Once, const="machine", metavar="HOST", help="add a machine, and write its folder")
    add(
        "--remove",
        action=_Once,
        const="machine",
        metavar="HOST",
        help="remove a machine from the profiles, and revoke its certificates once it is no longer a member",
    )
    add(
        "--move",
        action="append",
        nargs=2,
        metavar=("OLD", "NEW"),
        help="change a machine's host; repeat the option for each machine that moves",
    )
    add("--renew", action="store_true", help="renew the certificates of all nodes and profiles")
    add(
        "--revoke",
        action=_Once,
        const="user",
        metavar="NAME",
        help=f"give an application or {ADMIN_USER} a new key, and revoke its earlier certificates",
    )
    add(
        "--replace-cas",
        action=_Once,
        const="step",
        choices=(*CA_STEPS, AT_ONCE),
        help="replace both CAs and all keys, either in these four steps without an outage, or in one step with "
        f"{AT_ONCE}",
    )
    later.add_argument(
        "--force", action="store_true", help="take the step without asking the members whether it is safe"
    )
    later.add_argument(
        "--timeout",
        type=seconds,
        default=5.0,
        metavar="SECONDS",
        help="how long to wait until the step is safe (default: 5)",
    )
    add_ssh(parser)
    return parser


class _Once(argparse.Action):
    def __call__(self, parser: object, namespace: argparse.Namespace, value: object, option: object = None) -> None:
        if not value or getattr(namespace, self.dest):
            raise argparse.ArgumentError(self, f"name one {self.const} at a time")
        setattr(namespace, self.dest, value)


def _memory(text: str) -> int:
    with suppress(ValueError):
        if MIN_MEMORY <= (size := parse_bytes(text)) <= MAX_MEMORY:
            return size
    limits = f"from {show_bytes(MIN_MEMORY)} to {show_bytes(MAX_MEMORY)}"
    raise argparse.ArgumentTypeError(f"{text!r} is not a size {limits}, as in 8GiB or 1500MB")


def _image(text: str) -> str:
    if not re.fullmatch(r"[a-z0-9]([\w.:/@-]*\w)?", text, re.ASCII) or "//" in text:
        raise argparse.ArgumentTypeError(f"{text!r} is not the name of an image, as in example.com/raftkv:3.0.0")
    return text


def _namespace(text: str) -> str:
    if not re.fullmatch(LABEL, text):
        raise argparse.ArgumentTypeError(f"{text!r} is not a name of up to 63 lower-case letters, digits and hyphens")
    return text


def _run(arguments: argparse.Namespace) -> int:
    directory: Path = arguments.dir
    if arguments.force and not (arguments.remove or arguments.move or arguments.replace_cas):
        raise WrongUsage("--force needs --remove, --move or --replace-cas")
    with file_errors(directory):
        plan(arguments, _described_in(directory))  # check the arguments before the lock creates the folder
        with locked(directory / ADMIN):
            before = _described_in(directory)
            cluster = plan(arguments, before)
            obstacles = list[str]()
            if before:
                with through_ssh(_PROGRAM, arguments, _addresses_to_ask(arguments, before)):
                    cluster, obstacles = (_with_former_id if arguments.add else _narrowed)(arguments, cluster, before)
            renews = arguments.renew or bool(arguments.days and not arguments.replace_cas)
            cluster, notes = write_folder(directory, cluster, before, renews)
            notes += [f"Warning: {each}" for each in exposed_keys(directory / ADMIN)]
            report = Report(directory, cluster, before or cluster, arguments.ssh, arguments.ssh_user)
            lines = [*notes, *obstacles, *report.lines(arguments)]
    return print_result("\n".join(lines), f"{_PROGRAM}: done, but cannot say so")


def _addresses_to_ask(arguments: argparse.Namespace, cluster: Description) -> list[str]:
    """Return the members' addresses, or none if this change does not depend on the members."""
    completes_move = arguments.move and any(each.moving_from for each in cluster.members)
    may_undo_removal = arguments.add and unrevoked_machines(cluster)
    asks = arguments.remove or arguments.replace_cas in CA_STEPS or completes_move or may_undo_removal
    return cluster.admin_addresses if asks and not arguments.force else []


def _with_former_id(
    arguments: argparse.Namespace, cluster: Description, before: Description
) -> tuple[Description, list[str]]:
    """Undo the removal of a machine that is still a member. Returns the description, and warnings for the user."""
    added = cluster.members[-1]
    candidates = [each for each in unrevoked_machines(before) if each.name == added.name]
    if added in before.members or not candidates:
        return cluster, []
    reasons = safety.Members(arguments.dir / ADMIN, before, arguments.timeout).why_not_gone(candidates)
    if former := next((each for each, why in reasons.items() if why == safety.STILL_A_MEMBER), None):
        return taken_back(cluster, added, former), []
    return cluster, [
        f"Warning: no leader says whether {each.name} is still member {each.id}. If it is, give --remove and then "
        "--add again while the cluster serves."
        for each, why in reasons.items()
        if why
    ]


def _narrowed(
    arguments: argparse.Namespace, cluster: Description, before: Description
) -> tuple[Description, list[str]]:
    """Apply the changes that withdraw trust, such as revocations, as far as the members confirm that they are safe.

    Returns the description, and the reason for each change that has to wait.
    """
    members = safety.Members(arguments.dir / ADMIN, before, arguments.timeout)
    if arguments.revoke:
        return with_revoked(cluster, {_user(cluster, arguments.revoke)}), []
    if arguments.replace_cas == "drop" and not cluster.ca_step:
        _require_single_cas(arguments.dir / ADMIN)
    if cluster.ca_step not in (before.ca_step, AT_ONCE) and not arguments.force:
        members.require_ready_for(cluster.ca_step)
    if arguments.remove and (waiting := unrevoked_machines(cluster)):
        named = find_removed(cluster, arguments.remove)
        reasons = {each: "" for each in waiting if each == named} if arguments.force else members.why_not_gone(waiting)
        cluster = with_revoked(cluster, {each.holder for each, reason in reasons.items() if not reason})
        is_led = safety.STILL_A_MEMBER in reasons.values()
        if is_led and (former := cluster.predecessors) and members.has_voter_among(cluster.members):
            # A remaining machine is a voter, through which clients find the cluster. So the profiles no longer need the
            # addresses of the removed machines.
            removed = (replace(each, admin_address="") if each in former else each for each in cluster.removed)
            cluster = replace(cluster, removed=tuple(removed))
        return cluster, [f"The certificates of {each.name} stay valid: {why}." for each, why in reasons.items() if why]
    repeated = [find_machine(before.members, new) for _, new in arguments.move or ()]
    if moving := [each for each in repeated if each and each.moving_from]:
        reasons = dict.fromkeys(moving, "") if arguments.force else members.why_not_arrived(moving)
        machines = tuple(replace(each, moving_from=()) if reasons.get(each) == "" else each for each in cluster.members)
        obstacles = [f"The move to {each.name} is not complete: {why}." for each, why in reasons.items() if why]
        return replace(cluster, members=machines), obstacles
    return cluster, []


def _require_single_cas(admin: Path) -> None:
    """Refuse a repeated `--replace-cas drop` if the operator has added a CA by hand.

    The command would keep that CA, but report that the old CAs are dropped.
    """
    for kind in KINDS:
        if len(read_certificates(file := admin / f"{kind}.pem")) > 1:
            raise WrongUsage(f"{file} has a CA of your own: delete it there, or the next step is --replace-cas trust")


def _user(cluster: Description, name: str) -> str:
    users = sorted({each.holder for each in cluster.issued if each.holder and "." not in each.holder})
    if name not in users:
        raise WrongUsage(f"{name!r} is not one of the users: {', '.join(users)}; for a machine, use --remove HOST")
    return name


def _described_in(directory: Path) -> Description | None:
    admin = directory / ADMIN
    if os.path.lexists(admin / DESCRIPTION):
        return with_inventory(admin, read_description(admin))
    if (directory / DESCRIPTION).exists():
        raise WrongUsage(f"{directory} is the administrator's folder; name the one above it")
    # Ignore the administrator's folder and hidden files, which a run leaves behind if it is interrupted at its start.
    found = [each for folder in (directory, admin) if folder.exists() for each in folder.iterdir()]
    if any(each != admin and not each.name.startswith(".") for each in found):
        raise WrongUsage(f"{directory} has files, but no {ADMIN}/{DESCRIPTION}; name a new or empty folder")
    return None
