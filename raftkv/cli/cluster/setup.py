"""The program `raftkv setup`, which writes the files of a secured cluster. It contacts no machine.

Exit status 2: wrong arguments, and nothing has changed. 1: the command failed, and can be repeated.
"""

from __future__ import annotations

import argparse
import os
import re
from collections.abc import Iterator, Sequence
from contextlib import suppress
from datetime import datetime, timedelta, timezone
from pathlib import Path
from shlex import quote
from typing import Final

from raftkv.cli.arguments import Parser, WrongUsage, path, whole_number
from raftkv.cli.cluster import kubernetes
from raftkv.cli.cluster.folder import (
    ADMIN,
    DAYS,
    DESCRIPTION,
    FORMS,
    Description,
    Machine,
    file_errors,
    locked,
    read_ca,
    read_description,
)
from raftkv.cli.cluster.machines import KEPT_BACKUPS
from raftkv.cli.cluster.node_settings import MAX_MEMORY, MIN_MEMORY, limits_for
from raftkv.cli.cluster.plan import CLIENT_PORT, DEFAULT_MEMORY, LABEL, find_machine, plan
from raftkv.cli.cluster.writing import CA_DAYS, app_folders, write_folder
from raftkv.cli.program import exit_status, print_result
from raftkv.protocol.addresses import is_loopback
from raftkv.protocol.units import parse_bytes, show_bytes

_PROGRAM: Final = "raftkv setup"
_ABOUT: Final = """\
Writes the certificates, settings and services of a secured cluster: a folder for each machine, and one for the
administrator. It contacts no machine, overwrites no key, and can be repeated."""


def main(argv: Sequence[str]) -> int:
    return exit_status(_PROGRAM, lambda: _run(_parser().parse_intermixed_args(argv)))


def _parser() -> Parser:
    parser = Parser(prog=_PROGRAM, description=_ABOUT)
    parser.add_argument("dir", type=path, metavar="DIR", help="a new folder, or one that this command has written")
    parser.add_argument(
        "hosts",
        nargs="*",
        default=[],
        metavar="HOST",
        help=f"each machine's name or IP address; with HOST:PORT, clients use that port in place of {CLIENT_PORT}, and "
        "members and monitoring the next two; in Kubernetes: kv-0 kv-1 kv-2",
    )
    parser.add_argument("--for", dest="form", choices=FORMS, help="what runs the nodes (default: systemd)")
    parser.add_argument(
        "--memory", type=_memory, metavar="SIZE", help=f"of each node (default: {DEFAULT_MEMORY >> 30}GiB)"
    )
    parser.add_argument("--image", type=_image, help="for Compose and Kubernetes (default: raftkv)")
    parser.add_argument("--namespace", type=_namespace, help="for Kubernetes (default: default)")
    parser.add_argument(
        "--days", type=whole_number(1, CA_DAYS), help=f"how long new certificates are valid (default: {DAYS})"
    )
    later = parser.add_argument_group("later changes").add_mutually_exclusive_group()
    later.add_argument("--add", action=_OneHost, metavar="HOST", help="write the folder of one more machine")
    later.add_argument("--remove", action=_OneHost, metavar="HOST", help="take a machine out of the profiles")
    later.add_argument("--renew", action="store_true", help="renew the certificates of all nodes and profiles")
    return parser


class _OneHost(argparse.Action):
    def __call__(self, parser: object, namespace: argparse.Namespace, value: object, option: object = None) -> None:
        if not value or getattr(namespace, self.dest):
            raise argparse.ArgumentError(self, "name one machine at a time")
        setattr(namespace, self.dest, value)


def _memory(text: str) -> int:
    with suppress(ValueError):
        if MIN_MEMORY <= (size := parse_bytes(text)) <= MAX_MEMORY:
            return size
    limits = f"from {show_bytes(MIN_MEMORY)} to {show_bytes(MAX_MEMORY)}"
    raise argparse.ArgumentTypeError(f"{text!r} is not a size {limits}, as in 8GiB or 1500MB")


def _image(text: str) -> str:
    if not re.fullmatch(r"[a-z0-9]([\w.:/@-]*\w)?", text, re.ASCII) or "//" in text:
        raise argparse.ArgumentTypeError(f"{text!r} is not the name of an image, as in registry.example.com/raftkv:1")
    return text


def _namespace(text: str) -> str:
    if not re.fullmatch(LABEL, text):
        raise argparse.ArgumentTypeError(f"{text!r} is not a name of up to 63 lower-case letters, digits and hyphens")
    return text


def _run(arguments: argparse.Namespace) -> int:
    directory: Path = arguments.dir
    with file_errors(directory):
        plan(arguments, _described_in(directory))  # before the lock, which creates the folder
        with locked(directory):
            before = _described_in(directory)
            cluster = plan(arguments, before)
            if arguments.days and not arguments.renew and (cluster.cluster_id or arguments.add or arguments.remove):
                raise WrongUsage("--days needs --renew, except for a new cluster")
            days = arguments.days or (DAYS if arguments.renew else None)
            notes = write_folder(directory, cluster, before, days)
        lines = [*notes, *_report(arguments, cluster)]
    return print_result("\n".join(lines), f"{_PROGRAM}: done, but cannot say so")


def _described_in(directory: Path) -> Description | None:
    admin = directory / ADMIN
    if os.path.lexists(admin / DESCRIPTION):
        return read_description(admin)
    if (directory / DESCRIPTION).exists():
        raise WrongUsage(f"{directory} is the administrator's folder; name the one above it")
    # A run that was interrupted at once leaves only the administrator's folder and a hidden file.
    found = [each for folder in (directory, admin) if folder.exists() for each in folder.iterdir()]
    if any(each != admin and not each.name.startswith(".") for each in found):
        raise WrongUsage(f"{directory} has files, but no {ADMIN}/{DESCRIPTION}; name a new or empty folder")
    return None


# ---- what to do next -------------------------------------------------------------------------------------------------


def _report(arguments: argparse.Namespace, cluster: Description) -> Iterator[str]:
    directory: Path = arguments.dir
    profile = f"--profile {_word(directory / ADMIN)}"
    if arguments.add and (added := find_machine(cluster.members, arguments.add)) and not added.is_founder:
        yield f"{added.name} will be member {added.id}. Add it, start it, and wait until it is a voter:"
        yield f"  raftkv {profile} ADD {quote(f'{added.id}={added.peer_address}')}"
        yield from _install(directory, cluster, [added])
        yield f"  raftkv {profile} MEMBERS"
    elif arguments.remove and (removed := find_machine(cluster.removed, arguments.remove)):
        yield f"{removed.name} was member {removed.id}. Remove it, and update the others:"
        yield f"  raftkv {profile} REMOVE {removed.id}"
        yield from _install(directory, cluster, cluster.members)
        yield "Then stop its node, and delete its data and its keys."
    elif arguments.renew:
        end = datetime.now(timezone.utc) + timedelta(
            min(arguments.days or DAYS, read_ca(directory / ADMIN).days_left())
        )
        yield f"All certificates are valid until {end:%Y-%m-%d}. Install them; no node needs a restart:"
        yield from _install(directory, cluster, cluster.members)
    else:
        yield from _summary(directory, cluster)
        yield from _install(directory, cluster, cluster.members)
        if cluster.cluster_id is None:
            if cluster.form == "kubernetes":
                yield f"  {_word(directory / ADMIN / 'forward.sh')} &"
            yield f"  raftkv init {profile}"
        return
    if apps := app_folders(directory):
        yield f"These profiles have changed too; copy them to their applications: {' '.join(map(_word, apps))}"


def _summary(directory: Path, cluster: Description) -> Iterator[str]:
    limits, count = limits_for(cluster.memory_bytes), len(cluster.members)
    yield f"{directory} has the files of {', '.join(each.name for each in cluster.members)}."
    if count < 3:
        yield "Warning: with fewer than three members, the cluster stops when one fails."
    if cluster.form == "systemd" and len({each.host for each in cluster.members}) < count:
        yield "Warning: install.sh installs only one member on a machine. For several, begin again with --for compose."
    yield f"With {show_bytes(cluster.memory_bytes)} for each node, the cluster holds {show_bytes(limits.state)}."
    if cluster.form != "kubernetes":
        backups = show_bytes((KEPT_BACKUPS + 1) * limits.snapshot)
        yield f"A full node needs {show_bytes(limits.disk)} of disk space, and {backups} for its backups."
    yield "The folder's keys give access to all data: keep it secret, and keep a copy. Next:"


def _install(directory: Path, cluster: Description, machines: Sequence[Machine]) -> Iterator[str]:
    if cluster.form == "kubernetes":
        yield f"  kubectl apply -f {_word(directory / kubernetes.FOLDER)}"
        return
    for each in machines:
        if is_loopback(each.peer_address):
            yield f"  sudo {_word(directory / each.name / 'install.sh')}"
        else:
            yield f"  tar -cC {_word(directory)} {each.name} | ssh root@{each.host} 'tar -xo && {each.name}/install.sh'"


def _word(file: Path) -> str:
    return quote(f"./{file}" if str(file).startswith("-") else str(file))
