"""Reads the arguments of `raftkv-node` from the command line, and missing ones from the environment.

So the containers of all nodes may have the same command, without a shell script that inserts the id and the addresses.
"""

import argparse
import os
import socket
import sys
from collections.abc import Mapping, Sequence
from contextlib import suppress
from pathlib import Path
from typing import Final

from raftkv.common.protocol.addresses import AddressError, parse_members
from raftkv.server.config import list_settings
from raftkv.server.peers.bootstrap.auto_id import find_id
from raftkv.tools.console.arguments import Parser, WrongUsage, from_variable, member_id, path, version

AUTO: Final = -1
"""The id of a node that has to find out which member it is."""
LOG_LEVELS: Final = ("debug", "info", "warning", "error")
_PROBES: Final = ("--health", "--live", "--check")
FIRST_PROCESS: Final = Path("/proc/1")
"""The first process. In a container it is the node, or an init such as tini whose command line ends with the node's."""
_EPILOG: Final = """\
Without these arguments, the node takes RAFTKV_ID, RAFTKV_MEMBERS or RAFTKV_JOIN (addresses separated by spaces or
commas), RAFTKV_CONFIG, RAFTKV_DATA_DIR and RAFTKV_LOG_LEVEL from the environment.

settings and their defaults (RAFTKV_MAX_SESSIONS=500 in the environment overrides MAX_SESSIONS in the file):
"""


def parse_arguments(program: str, argv: Sequence[str] | None, environment: Mapping[str, str]) -> argparse.Namespace:
    """Parse the command line, and take missing arguments from the environment. Raises WrongUsage."""
    words = sys.argv[1:] if argv is None else argv
    parser = _parser(program)
    arguments = parser.parse_intermixed_args(words)  # options may stand between id and addresses
    if len(words) == 1 and words[0] in _PROBES:
        arguments = _of_containers_node(parser, words[0]) or arguments
    return with_environment(arguments, environment, advice=_single_node_advice(arguments, 1, "localhost:50051"))


def _of_containers_node(parser: Parser, probe: str) -> argparse.Namespace | None:
    """Return the arguments of the container's node, with the option `probe`; None if the first process is no node. An
    image's health check gets the container's variables, but not its arguments."""
    try:
        words = os.fsdecode((FIRST_PROCESS / "cmdline").read_bytes()).split("\0")[:-1]
        start = [os.path.basename(word) for word in words].index("raftkv-node") + 1
        arguments = parser.parse_intermixed_args([probe, *words[start:]])
    except OSError, ValueError, WrongUsage:
        return None
    with suppress(OSError):  # another user may not read the link
        directory = (FIRST_PROCESS / "cwd").readlink()
        arguments.config = arguments.config and directory / arguments.config
        arguments.data_dir = arguments.data_dir and directory / arguments.data_dir
    return arguments


def id_by_host_name(arguments: argparse.Namespace) -> int:
    """Return the id that AUTO stands for. Raises AddressError. Even a single member has to match the host name, since
    two replicas of a container would otherwise become two clusters."""
    words = arguments.addresses or arguments.join
    members = parse_members(words)
    try:
        return find_id(socket.gethostname(), words, members)
    except AddressError as error:
        if arguments.join or len(members) > 1:
            raise AddressError(f"{error}, as the first argument or in RAFTKV_ID") from None
        raise AddressError(f"{error}{_single_node_advice(arguments, min(members), words[0])}") from None


def _single_node_advice(arguments: argparse.Namespace, member: int, address: str) -> str:
    if arguments.health or arguments.live or arguments.check:
        # --health, --live and --check need the id and the address of an existing node, not those of a new one.
        return ""
    return f"; to start a single node, set RAFTKV_ID={member} and RAFTKV_MEMBERS={address}"


def with_environment(
    arguments: argparse.Namespace, environment: Mapping[str, str], advice: str = ""
) -> argparse.Namespace:
    """Fill in the missing arguments of `add_node_arguments` from the environment. Raises WrongUsage.

    The error ends with `advice` if no address is given and the id is AUTO, as in a container without settings.
    """
    for name, parse in ("id", _id), ("config", path), ("data_dir", path), ("log_level", _level):
        if getattr(arguments, name) is None:
            setattr(arguments, name, from_variable(name, parse, environment))
    if not arguments.addresses and not arguments.join:
        arguments.addresses = _addresses("RAFTKV_MEMBERS", environment)
        arguments.join = _addresses("RAFTKV_JOIN", environment)
    missing = {"id": "RAFTKV_ID"} if arguments.id is None else {}
    missing |= {} if arguments.addresses or arguments.join else {"address": "RAFTKV_MEMBERS"}
    if missing:
        instead = " and ".join(missing.values())
        problem = f"the following arguments are required: {', '.join(missing)}"
        if advice and arguments.id == AUTO:
            raise WrongUsage(f"{problem} (--help tells more){advice}")
        raise WrongUsage(f"{problem} (or set {instead}; --help tells more)")
    arguments.log_level = arguments.log_level or "info"
    return arguments


def _parser(program: str) -> Parser:
    parser = Parser(
        prog=program,
        description="Runs one node of a cluster.",
        epilog=_EPILOG + list_settings(),
        formatter_class=argparse.RawDescriptionHelpFormatter,
    )
    add_node_arguments(parser)
    probes = parser.add_mutually_exclusive_group()
    probes.add_argument(
        "--health",
        action="store_true",
        help="readiness check: instead of starting a node, ask the local node that has the same arguments and "
        "settings whether it serves requests; exit with 0 if it does, else with 1; in the node's container, it "
        "needs no other arguments",
    )
    probes.add_argument(
        "--live",
        action="store_true",
        help="liveness check: like --health, but ask only whether the node's process works, with or without a leader",
    )
    probes.add_argument(
        "--check",
        action="store_true",
        help="instead of starting a node, validate its settings, its TLS files and its data directory's identity, and "
        "exit with 0 if they are valid; this changes nothing, and works while the node runs",
    )
    parser.add_argument("--version", action="version", version=version())
    return parser


def add_node_arguments(parser: Parser) -> None:
    parser.add_argument(
        "id",
        nargs="?",
        type=_id,
        help="this node's member id; auto selects the member whose address begins with this machine's host name",
    )
    parser.add_argument(
        "addresses",
        nargs="*",
        metavar="address",
        help="host:port of each founding member, node 1 first; or id=address; kv-{0..2}:50051 means three addresses",
    )
    parser.add_argument(
        "--join",
        nargs="+",
        metavar="address",
        help="join a running cluster, given host:port of some of its members; first run MEMBER ADD id=address",
    )
    parser.add_argument(
        "--listen",
        metavar="address",
        help="host:port where this node listens, if others reach it at another address; :port means every local "
        "address",
    )
    parser.add_argument("--config", type=path, help="file with settings (default: config.ini, if there is one)")
    parser.add_argument("--data-dir", type=path, help="where this node keeps its data (default: data/node-<id>)")
    parser.add_argument(
        "--log-level",
        choices=LOG_LEVELS,
        help="the lowest level that is logged; debug shows the RPCs between the nodes (default: info)",
    )


def _id(text: str) -> int:
    return AUTO if text == "auto" else member_id(text)


def _level(text: str) -> str:
    if text not in LOG_LEVELS:
        raise argparse.ArgumentTypeError(f"{text!r} is not one of {', '.join(LOG_LEVELS)}")
    return text


def _addresses(variable: str, environment: Mapping[str, str]) -> list[str]:
    words = environment.get(variable, "").replace(",", " ").split()
    try:
        parse_members(words or ["h:1"])
    except AddressError as error:
        raise WrongUsage(f"{variable}: {error}") from None
    return words
