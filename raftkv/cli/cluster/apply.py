"""The program `raftkv apply`, which brings the machines and the membership to what the folder of `raftkv setup` says.

Exit status 0: they are there, or with --dry-run would be. 1: they are not, or DOCTOR finds something critical; the
command can be repeated. 2: wrong arguments.
"""

from __future__ import annotations

import argparse
import glob
import os
import sys
import time
from collections.abc import Sequence
from contextlib import closing, suppress
from pathlib import Path
from shlex import quote
from typing import Final

from raftkv.cli.arguments import Parser, WrongUsage, path, seconds
from raftkv.cli.cluster.folder import AT_ONCE, Description, file_errors, locked, read_description
from raftkv.cli.cluster.rollout.loop import Rollout
from raftkv.cli.cluster.rollout.package import read_package
from raftkv.cli.cluster.rollout.site import Options, SshSite
from raftkv.cli.program import Failed, exit_status, print_result
from raftkv.client.access.layout import ADMIN, DESCRIPTION, KUBERNETES
from raftkv.client.client import Client
from raftkv.client.errors import Error
from raftkv.doctor.diagnosis import diagnose
from raftkv.doctor.finding_table import CRITICAL

_PROGRAM: Final = "raftkv apply"
_ABOUT: Final = """\
Brings the machines to what the folder says, over your ssh: it installs files, starts nodes, adds and removes members,
and restarts outdated nodes one at a time. It shows its plan and asks first. If it is interrupted, repeat it. It never
founds or recovers a cluster, and deletes no data."""
_RELOAD_S: Final = 10.0
"""How long the nodes get to read the certificates that were just installed."""
_UNTIL_RELOAD: Final = ("revocation_list", "certificate", "refused_files")
_DAY_S: Final = 86400


def main(argv: Sequence[str]) -> int:
    return exit_status(_PROGRAM, lambda: _run(_parser().parse_intermixed_args(argv)))


def _parser() -> Parser:
    parser = Parser(prog=_PROGRAM, description=_ABOUT)
    add = parser.add_argument
    add("dir", type=path, metavar="DIR", help="the folder that `raftkv setup` has written")
    add(
        "--package",
        type=path,
        metavar="PATH",
        help="install this wheel of raftkv; for machines without a network, a directory with its dependencies too",
    )
    add("--ssh-user", default="root", metavar="NAME", help="any but root needs sudo without a password (default: root)")
    add("--dry-run", action="store_true", help="only show the plan")
    add("--yes", action="store_true", help="do not ask")
    add(
        "--overwrite", action="store_true", help="replace settings that the folder has never had, or newer certificates"
    )
    add("--no-backup", action="store_true", help="change the version without a backup")
    add("--timeout", type=seconds, default=60.0, metavar="SECONDS", help="for a node without progress (default: 60)")
    return parser


def _run(arguments: argparse.Namespace) -> int:
    directory: Path = arguments.dir
    if not os.path.lexists(directory / ADMIN / DESCRIPTION):
        fix = f"name the folder that `raftkv setup` has written{_suggestion(directory)}"
        raise WrongUsage(f"{directory} has no {ADMIN}/{DESCRIPTION}; {fix}")
    if not 0 < arguments.timeout <= _DAY_S:
        raise WrongUsage(f"--timeout must be a positive number of seconds, up to {_DAY_S}")
    with file_errors(directory), locked(directory / ADMIN, lambda: _say("waiting for another command on this folder")):
        _check_folder(arguments, cluster := read_description(directory / ADMIN))
        try:
            _roll_out(arguments)
            if arguments.dry_run:
                return 0
            if cluster.cluster_id:
                return _examine(directory.absolute() / ADMIN)
        except Error as error:
            raise Failed(str(error)) from None
        except KeyboardInterrupt:
            with suppress(OSError):  # Ctrl-C also ends the reader of a pipe
                print(f"\n{_PROGRAM}: interrupted; a started step may go on. Repeat the command", file=sys.stderr)
            raise
    _say(f"The nodes wait until you found the cluster:\n  raftkv init --profile {quote(str(directory / ADMIN))}")
    return 0


def _suggestion(directory: Path) -> str:
    for pattern in "..", "*", "../*":
        if found := glob.glob(os.path.normpath(Path(glob.escape(str(directory)), pattern, ADMIN, DESCRIPTION))):
            return f", such as {' or '.join(quote(str(Path(each).parents[1])) for each in sorted(found))}"
    return ""


def _check_folder(arguments: argparse.Namespace, cluster: Description) -> None:
    setup = f"raftkv setup {quote(str(arguments.dir))}"
    if cluster.form == "kubernetes":
        raise WrongUsage(f"for Kubernetes, run: kubectl apply -f {quote(str(arguments.dir / KUBERNETES))}")
    if cluster.form == "compose" and arguments.package:
        raise WrongUsage(f"Compose runs an image; in place of --package, first run: {setup} --image IMAGE")
    if not cluster.days or not cluster.issued or cluster.ca_step in ("drop", AT_ONCE):
        raise Failed(f"the folder is from raftkv 1.3.0, or a change of it was interrupted; first run: {setup}")
    if cluster.form == "systemd" and len({each.host for each in cluster.members}) < len(cluster.members):
        raise Failed("under systemd, a machine runs only one member; for more, start over with --for compose")


def _roll_out(arguments: argparse.Namespace) -> None:
    package = arguments.package and read_package(arguments.package)
    options = Options(arguments.ssh_user, package, arguments.overwrite, not arguments.no_backup, arguments.timeout)
    with closing(SshSite(arguments.dir.absolute(), options, _say)) as site:
        rollout = Rollout(site, _say, (lambda: None) if arguments.yes else _confirm)
        last = rollout.show() if arguments.dry_run else rollout.run()
        if not arguments.dry_run and not last.is_refused:
            site.finish()
    if last.problems:
        raise Failed("the problems above keep the cluster from matching the folder; correct them, and repeat this")


def _say(text: str) -> None:
    if print_result(text, f"{_PROGRAM}: cannot write its output"):
        raise Failed("stopped; repeat the command")


def _confirm() -> None:
    if sys.stdin is None or not sys.stdin.isatty():
        raise WrongUsage("there is no terminal at which to ask; add --yes to take these steps")
    print("Take these steps? [y/N] ", end="", file=sys.stderr, flush=True)
    if sys.stdin.buffer.readline().strip().lower() not in (b"y", b"yes"):
        raise Failed("these steps were not taken")


def _examine(admin: Path) -> int:
    deadline = time.monotonic() + _RELOAD_S
    with Client(profile=admin) as client:
        report = diagnose(client)
        while any(each.name in _UNTIL_RELOAD for each in report.findings) and time.monotonic() < deadline:
            time.sleep(0.5)
            report = diagnose(client)
    _say(f"DOCTOR says:\n{report._replace(figures=()).text()}")
    return int(any(each.level == CRITICAL for each in report.findings))
