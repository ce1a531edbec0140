"""The command `raftkv lab run`: checks the arguments, the port and the data directory, and starts the node."""

import argparse
import io
import logging
import os
import sys
import threading
from collections.abc import Sequence
from pathlib import Path
from typing import Final, NoReturn

from raftkv.common.protocol.addresses import canonical, check_address, check_reachable, parse_members
from raftkv.common.rpc.sockets.listening import CannotListen, bind
from raftkv.common.system import clock
from raftkv.core.storage.data_directory import enclosing_data_directory, make_directories, without_system_files
from raftkv.core.storage.disk import OS_DISK, disk_errors, replace_file
from raftkv.core.storage.interface import StorageError
from raftkv.lab.files import read_text
from raftkv.lab.part2.interface import Host
from raftkv.lab.program import Program, SolutionError, check_log
from raftkv.lab.runner.console import Console
from raftkv.lab.runner.node import RaftNode, Storage
from raftkv.lab.runner.part2_node import LOG_LIMIT, Part2Node, Part2Storage
from raftkv.server.config import NodeConfig, load_config
from raftkv.tools.console.arguments import LIKE_AN_ADDRESS, Parser, WrongUsage, check_is_member, member_id, path
from raftkv.tools.console.program import Failed, print_result
from raftkv.tools.console.startup import handle_stop_signals

_ELECTION_TIMEOUT_S: Final = 1.5
"""Longer than a real node's timeout, since the judge lets a solution take ten heartbeat intervals to reach a
follower."""
_HEARTBEAT_INTERVAL_S: Final = 0.1
_FILE_PREFIX: Final = "lab-"
"""The prefix of a lab node's files. A real node refuses a directory with such files, and a lab node refuses one with
any other files."""
_OF_PART2: Final = " in the second part"


def run(command: str, argv: Sequence[str]) -> NoReturn:
    """Serve until a signal or an error ends the process. Raises WrongUsage or Failed if the node can't start."""
    options = _parse_arguments(command, argv)
    members = _members(options)
    config = options.config and load_config(options.config)
    try:
        program = Program(read_text(options.file), is_simulated=False)
        if program.is_part2:
            program.host = _host(config or load_config())
        address = _free_address(options.listen or members[options.id])
        directory = options.data_dir or Path("data", f"lab{'2' if program.is_part2 else ''}-node-{options.id}")
        storage = _open_storage(directory.absolute(), options.id, members, program.host)
    except SolutionError as error:
        raise Failed(f"{options.file}: {error}") from None
    except (CannotListen, StorageError) as error:
        raise Failed(str(error)) from None

    level = "DEBUG" if options.heartbeats else options.log_level.upper()
    logging.basicConfig(format=f"%(asctime)s.%(msecs)03d S{options.id} %(message)s", datefmt="%H:%M:%S")
    logging.getLogger("raftkv.lab").setLevel(level)
    if isinstance(sys.stdout, io.TextIOWrapper):  # `os._exit` would not flush what the solution has printed
        sys.stdout.reconfigure(line_buffering=True)
    console = Console(str(options.file), program)
    threading.excepthook = lambda failure: console.exit(failure.exc_value or failure.exc_type())
    handle_stop_signals(lambda *_: os._exit(0))  # all that the node has promised is on the disk already
    with console.exit_on_error():
        kind = Part2Node if program.is_part2 else RaftNode
        node = kind(program, options.id, members, storage, console)
        server = node.start(
            address,
            config.election_timeout if config else _ELECTION_TIMEOUT_S,
            config.heartbeat_interval if config else _HEARTBEAT_INTERVAL_S,
        )
    print_result(f"node {options.id} ready on {members[options.id]}", command)
    while True:
        server.wait_for_termination()


def _host(config: NodeConfig) -> Host:
    lease_ms = round(1000 * config.lease_duration)
    return Host(lambda: 1 + int(1000 * clock.now()), lease_ms, config.clock_drift, LOG_LIMIT)


def _parse_arguments(command: str, argv: Sequence[str]) -> argparse.Namespace:
    parser = Parser(
        prog=command, description="Run your solution as one node of a real gRPC cluster. It runs with your permissions."
    )
    parser.add_argument("file", type=_solution, metavar="FILE", help="your solution")
    parser.add_argument("id", type=member_id, metavar="ID", help="this node's member id")
    parser.add_argument(
        "addresses", nargs="+", metavar="ADDRESS", help="host:port of each member, node 1 first; or id=address"
    )
    parser.add_argument(
        "--data-dir",
        type=path,
        help="where this node keeps its term, vote and log, as JSON (default: data/lab-node-<id>, and "
        "data/lab2-node-<id> in the second part)",
    )
    parser.add_argument(
        "--listen", metavar="ADDRESS", help="where this node listens, if others reach it at another address"
    )
    parser.add_argument(
        "--config",
        type=path,
        help="take ELECTION_TIMEOUT and HEARTBEAT_INTERVAL from this settings file "
        f"(without it: {_ELECTION_TIMEOUT_S} s and {_HEARTBEAT_INTERVAL_S} s). The second part also takes "
        "LEASE_DURATION and CLOCK_DRIFT from it, or else from config.ini",
    )
    parser.add_argument("--log-level", choices=("debug", "info", "warning", "error"), default="info")
    parser.add_argument(
        "--heartbeats",
        action="store_true",
        help="also log successful heartbeats and repeated failures to reach a peer, as --log-level debug does",
    )
    return parser.parse_intermixed_args(argv)


def _solution(word: str) -> Path:
    """Parse the argument FILE.

    If the user has left FILE out, `word` is the id or an address, and the error says that FILE is missing.
    """
    if (word.isdigit() or LIKE_AN_ADDRESS.fullmatch(word)) and not os.path.isfile(word):
        raise argparse.ArgumentTypeError("missing; name your solution first, as in `lab run my_raft.py ID ADDRESS...`")
    return path(word)


def _members(options: argparse.Namespace) -> dict[int, str]:
    members = parse_members(options.addresses)
    if len(members) < 3:
        raise WrongUsage("a lab cluster has at least three nodes: give the addresses of all, including this one")
    check_is_member(options.id, members)
    check_reachable(members)
    return members


def _free_address(address: str) -> str:
    """Check that the address can be bound, and return it in grpcio's form.

    Raises CannotListen with the reason, which grpcio would not give.
    """
    check_address(address, needs_host=False)
    for listener in bind(address):
        listener.close()
    return f"[::]{address}" if address.startswith(":") else address


def _open_storage(directory: Path, id: int, members: dict[int, str], host: Host | None) -> Storage:
    """Lock the directory until the process ends, and read it. Raises StorageError unless it is new or this node's."""
    elsewhere = "give this node another --data-dir"
    with disk_errors(str(directory)):
        names = without_system_files(os.listdir(directory)) if directory.exists() else []
        if foreign := sorted(name for name in names if not name.startswith(_FILE_PREFIX)):
            raise StorageError(f"{directory}: holds {foreign[0]!r}, which is not a lab node's file", elsewhere)
        if outer := enclosing_data_directory(str(directory)):
            raise StorageError(f"{directory}: lies within the data directory of a real node, {outer}", elsewhere)
        make_directories(OS_DISK, str(directory))
        try:
            OS_DISK.lock(str(directory / f"{_FILE_PREFIX}lock"))
        except BlockingIOError:
            raise StorageError(f"{directory}: in use by another process", f"stop that one, or {elsewhere}") from None
        _check_owner(directory / f"{_FILE_PREFIX}identity", id, members, is_part2=host is not None)
        OS_DISK.sync_directory(str(directory))  # the last process may have been killed between a rename and its sync
        file = directory / f"{_FILE_PREFIX}state.json"
        try:
            storage = Part2Storage(file, host) if host else Storage(file)
            check_log(list(storage.saved[2]), may_be_compacted=host is not None)
        except ValueError, KeyError, TypeError:
            raise StorageError(f"{file}: is damaged", "to start afresh, give each node another --data-dir") from None
        return storage


def _check_owner(file: Path, id: int, members: dict[int, str], is_part2: bool) -> None:
    owner = f"node {id} of " + " ".join(f"{each}={canonical(members[each])}" for each in sorted(members))
    if is_part2:
        owner += _OF_PART2
    if not file.exists():
        replace_file(OS_DISK, str(file), owner.encode()).close()
    elif (stored := file.read_text("utf-8", "replace").strip()) != owner:
        advice = "start it with those arguments; or, to start afresh, give each node another --data-dir"
        if stored.endswith(_OF_PART2) != is_part2:
            raise StorageError(f"{file.parent}: belongs to the lab's other part", "give each node another --data-dir")
        raise StorageError(f"{file.parent}: belongs to {stored}", advice)
