"""The program `raftkv apply`, which installs the folder of `raftkv setup` on the machines, and updates the membership.

Exit status 0: the cluster matches the folder, or with --dry-run would after the plan. 1: it does not, or DOCTOR finds
something critical; the command can be repeated. 2: wrong arguments.
"""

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

from raftkv.client.access.layout import ADMIN, DESCRIPTION
from raftkv.client.client import Client
from raftkv.client.errors import Error
from raftkv.tools.console.arguments import Paragraphs, Parser, WrongUsage, path, seconds, ssh_options
from raftkv.tools.console.program import Failed, exit_status, print_result
from raftkv.tools.deploy.editing.next_steps import rollout_command
from raftkv.tools.deploy.folder import AT_ONCE, Description, exposed_keys, file_errors, locked, read_description
from raftkv.tools.deploy.rollout.loop import Rollout
from raftkv.tools.deploy.rollout.package import read_package
from raftkv.tools.deploy.rollout.site import Options, SshSite
from raftkv.tools.doctor.diagnosis import diagnose
from raftkv.tools.doctor.finding_table import CRITICAL
from raftkv.tools.doctor.remedies import commands_with_route

_PROGRAM: Final = "raftkv apply"
_ABOUT: Final = """\
Installs the folder's configuration on each machine over ssh, starts stopped nodes, adds and removes members, and
restarts the nodes that need it, one at a time. It shows its plan and asks before it changes anything. If it is
interrupted, run it again to continue. It never founds or recovers a cluster, and never deletes data."""
_EPILOG: Final = """\
It refuses to run while a recovery may be in progress, a machine is being moved, or another apply is running.

Logins: Without --ssh-user, a login that the ssh server or sudo refuses is tried once more: as root, or as your local
user if the first attempt was as root. A User in your ssh configuration counts only if it differs from your local
user name. --ssh-user does not apply to a jump host. While a login waits for you, you see what ssh prints, such as a
link to open.

sudo: The user must be allowed to run all commands, and sudo's option requiretty must be off. You are asked for the
password once, and again only if a machine rejects it. It goes only to sudo's standard input, and is never stored or
printed. It is reused for each step, so one-time passwords do not work. Press Enter without a password to give up on
sudo.

Connections: A command opens one connection to each machine and each jump host, so a second factor is needed once for
each host. `ufw limit` blocks the sixth connection within 30 seconds. To run many commands, use the client's prompt,
or open a connection yourself with ControlMaster and ControlPersist. A command waits up to 15 seconds for a machine
that is down. A ProxyCommand runs once for each machine, and has the same time to connect, unless you raise
ConnectTimeout. RemoteCommand, RequestTTY and port forwardings in your ssh configuration are ignored. A loopback
address means this computer, and is reached without ssh, even if your ssh configuration leads to a virtual machine
there. On Windows, use WSL, because OpenSSH for Windows cannot share connections.

Tunnels: The ssh servers of the machines and of a jump host must allow TCP forwarding; `AllowTcpForwarding local` is
enough on a machine. Tunnels need no root privileges, always use the built-in transport, and still verify each
member's certificate. The members see the tunnel's machine as the client's address."""
_RELOAD_S: Final = 10.0
"""How long the nodes get to read the certificates that were just installed."""
_UNTIL_RELOAD: Final = ("revocation_list", "certificate", "refused_files")
_DAY_S: Final = 86400


def main(argv: Sequence[str]) -> int:
    """Run `raftkv apply`, and return its exit status."""
    return exit_status(_PROGRAM, lambda: _run(_parser().parse_intermixed_args(argv)))


def _parser() -> Parser:
    parser = Parser(prog=_PROGRAM, description=_ABOUT, epilog=_EPILOG, formatter_class=Paragraphs)
    add = parser.add_argument
    add("dir", type=path, metavar="DIR", help="the folder that `raftkv setup` has written")
    add(
        "--package",
        type=path,
        metavar="PATH",
        help="install this wheel of raftkv, or a directory that also has the wheels of its dependencies, for machines "
        "without Internet access; also rebuilds an installation that no longer runs",
    )
    add(
        "--ssh-user",
        metavar="NAME",
        help="log in as this user, who must be root or be allowed to use sudo (default: the User in your ssh "
        "configuration, or else root)",
    )
    add("--dry-run", action="store_true", help="show the plan, but change nothing")
    add("--yes", action="store_true", help="carry out the plan without asking for confirmation")
    add(
        "--verbose",
        action="store_true",
        help="print each remote command and its output to standard error, without the contents of keys and settings "
        "files",
    )
    add(
        "--overwrite",
        action="store_true",
        help="also replace settings that were edited on a machine, and certificates that are newer than the folder's",
    )
    add("--no-backup", action="store_true", help="skip the backup before an upgrade or a downgrade")
    add(
        "--timeout",
        type=seconds,
        default=60.0,
        metavar="SECONDS",
        help="give up if a starting node makes no progress for this long (default: 60)",
    )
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
        for warning in exposed_keys(directory / ADMIN):
            _say(f"Warning: {warning}")
        try:
            return _roll_out(arguments, cluster)
        except Error as error:
            raise Failed(str(error)) from None
        except KeyboardInterrupt:
            with suppress(OSError):  # Ctrl-C also ends the program that reads our output from a pipe
                advice = "a step that has started will finish on its machine. Repeat the command to continue"
                print(f"\n{_PROGRAM}: interrupted; {advice}", file=sys.stderr)
            raise


def _suggestion(directory: Path) -> str:
    for pattern in "..", "*", "../*":
        if found := glob.glob(os.path.normpath(Path(glob.escape(str(directory)), pattern, ADMIN, DESCRIPTION))):
            return f", such as {' or '.join(quote(str(Path(each).parents[1])) for each in sorted(found))}"
    return ""


def _check_folder(arguments: argparse.Namespace, cluster: Description) -> None:
    setup = f"raftkv setup {quote(str(arguments.dir))}"
    if cluster.form == "kubernetes":
        raise WrongUsage(f"for Kubernetes, run `{setup}`, and then: {rollout_command(arguments.dir, cluster)}")
    if cluster.form == "compose" and arguments.package:
        raise WrongUsage(f"--package does not apply to Compose; to change the version, run: {setup} --image IMAGE")
    if not cluster.days or not cluster.issued or cluster.ca_step in ("drop", AT_ONCE):
        raise Failed(f"the folder is from raftkv 1.3.0, or `raftkv setup` was interrupted; first run: {setup}")
    if cluster.form == "systemd" and len({each.host for each in cluster.members}) < len(cluster.members):
        raise Failed("under systemd, a machine runs only one member; for more, start over with --for compose")


def _roll_out(arguments: argparse.Namespace, cluster: Description) -> int:
    package = arguments.package and read_package(arguments.package)
    options = Options(
        arguments.ssh_user, package, arguments.overwrite, not arguments.no_backup, arguments.timeout, arguments.verbose
    )
    with closing(SshSite(arguments.dir.absolute(), options, _say)) as site:
        rollout = Rollout(site, _say, (lambda: None) if arguments.yes else _confirm)
        last = rollout.show() if arguments.dry_run else rollout.run()
        if not arguments.dry_run and not last.is_refused:
            site.finish()
        # Before `init`, no member reports the peers that it cannot reach, so the ports are probed.
        needs_probe = last.problems or not (cluster.cluster_id or arguments.dry_run)
        has_blocked_port = needs_probe and not last.is_refused and site.report_blocked_ports()
        if last.problems or has_blocked_port:
            raise Failed("the cluster does not match the folder; fix the problems above, and repeat the command")
        if arguments.dry_run:
            return 0
        ssh = ssh_options(True, arguments.ssh_user) if site.needs_tunnels else []
        if cluster.cluster_id:
            with commands_with_route(ssh):
                return _examine(arguments.dir.absolute() / ADMIN)
    init = " ".join(["raftkv init --profile", quote(str(arguments.dir / ADMIN)), *ssh])
    _say(f"The nodes wait until you found the cluster:\n  {init}")
    return 0


def _say(text: str) -> None:
    if print_result(text, f"{_PROGRAM}: cannot write its output"):
        raise Failed("stopped; repeat the command")


def _confirm() -> None:
    if sys.stdin is None or not sys.stdin.isatty():
        raise WrongUsage("cannot ask for confirmation without a terminal; add --yes to carry out this plan")
    print("Take these steps? [y/N] ", end="", file=sys.stderr, flush=True)
    if sys.stdin.buffer.readline().strip().lower() not in (b"y", b"yes"):
        raise Failed("cancelled; the steps above were not taken")


def _examine(admin: Path) -> int:
    deadline = time.monotonic() + _RELOAD_S
    with Client(profile=admin) as client:
        report = diagnose(client)
        while any(each.name in _UNTIL_RELOAD for each in report.findings) and time.monotonic() < deadline:
            time.sleep(0.5)
            report = diagnose(client)
    _say(f"DOCTOR says:\n{report._replace(figures=()).text()}")
    return int(any(each.level == CRITICAL for each in report.findings))
