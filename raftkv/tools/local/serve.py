"""The program `raftkv serve`: runs one node, or a cluster, on this machine until Ctrl-C. The data stays.

Each node is a process of its own that runs `raftkv-node`. The launcher (local/launcher.py) kills them if this program
is killed. Their logs go to this program's standard error.
"""

import argparse
import math
import os
import signal
import sys
import time
from collections.abc import Sequence
from contextlib import closing, suppress
from pathlib import Path
from typing import Final

from raftkv.client import arguments as client_arguments
from raftkv.core.storage.interface import StorageError
from raftkv.server.config import load_config
from raftkv.tools.console.arguments import Parser, default_directory, path, program_name
from raftkv.tools.console.program import Failed, exit_status
from raftkv.tools.console.startup import flush_or_discard_output, handle_stop_signals
from raftkv.tools.daemon.arguments import LOG_LEVELS
from raftkv.tools.daemon.default_directory import DefaultDirectory
from raftkv.tools.local.launcher import Launcher, Program
from raftkv.tools.local.process import SIGCONT, NodeProcess, Process

_MAX_NODES: Final = 9
_POLL_S: Final = 0.05


def main(argv: Sequence[str]) -> int:
    """Run the program. Returns the exit status: 0 stopped by a signal, 1 a node cannot run, 2 wrong arguments or
    settings."""
    program = f"{program_name()} serve"
    signals: list[int] = []
    handle_stop_signals(lambda number, _: signals.append(number))
    return exit_status(program, lambda: _run(_parse_arguments(program, argv), signals))


def _run(arguments: argparse.Namespace, signals: Sequence[int]) -> int:
    load_config(arguments.config, os.environ)  # else each node would print the same error
    try:
        if not arguments.names_directory:
            arguments.default.check()
        with closing(Launcher("raftkv.tools.daemon.main")) as launcher:
            return _serve(launcher, arguments, signals)
    except (OSError, RuntimeError, StorageError) as error:
        raise Failed(str(error)) from None
    finally:
        flush_or_discard_output()


def _parse_arguments(program: str, argv: Sequence[str]) -> argparse.Namespace:
    """Parse the command line. The result also has `addresses`, `default` (the `DefaultDirectory`), and a default
    `data_dir` unless the user has named one (`names_directory`). Raises WrongUsage.
    """
    host, _, port = client_arguments.DEFAULT_ADDRESS.rpartition(":")
    parser = Parser(
        prog=program,
        description=f"Runs one node, or a cluster, on {host} until Ctrl-C. The data stays on disk for the next start.",
        epilog="raftkv-node runs a node that other machines can reach; its --help lists the settings.",
    )
    parser.add_argument("--nodes", type=int, default=1, metavar="N", help="number of nodes (default: 1)")
    parser.add_argument(
        "--port",
        type=int,
        default=int(port),
        help=f"port of the first node; the other nodes use the following ports (default: {port})",
    )
    parser.add_argument(
        "--data-dir",
        type=path,
        default=os.environ.get("RAFTKV_DATA_DIR"),
        help="data directory (default: data/node-1, or data/cluster-N for N nodes; a non-default port is appended to "
        "the name)",
    )
    parser.add_argument(
        "--config",
        type=path,
        default=os.environ.get("RAFTKV_CONFIG"),
        help="file with settings (default: config.ini, if there is one)",
    )
    parser.add_argument(
        "--log-level",
        choices=LOG_LEVELS,
        help="the lowest level that is logged; debug shows the RPCs between the nodes (default: info)",
    )
    arguments = parser.parse_args(argv)
    size = arguments.nodes
    if not 1 <= size <= _MAX_NODES:
        parser.error(f"--nodes must be from 1 to {_MAX_NODES}, not {size}")
    if not 1 <= arguments.port <= 65536 - size:
        parser.error(f"--port must be from 1 to {65536 - size}, not {arguments.port}")
    arguments.addresses = [f"{host}:{arguments.port + number}" for number in range(size)]
    # A data directory belongs to the nodes' addresses, so each port gets its own directory. The directories are named
    # as in start_cluster.sh.
    suffix = "" if arguments.port == int(port) else f"-{arguments.port}"
    usual = default_directory(1) if size == 1 else Path("data", f"cluster-{size}")
    default = Path(f"{usual}{suffix}")
    members = dict(enumerate(arguments.addresses, 1))
    arguments.default = DefaultDirectory(default, members, [_subfolder(id, size) for id in members])
    arguments.names_directory = bool(arguments.data_dir)
    arguments.data_dir = arguments.data_dir or default
    return arguments


def _subfolder(id: int, size: int) -> str:
    """Return where a node of a cluster of this size keeps its files, within the program's data directory."""
    return f"node-{id}" if size > 1 else "."


class _ServedNode(NodeProcess):
    def __init__(self, launcher: Launcher, id: int, arguments: argparse.Namespace) -> None:
        super().__init__(id, arguments.addresses[id - 1], arguments.data_dir / _subfolder(id, arguments.nodes))
        self._output_file = launcher.directory / f"{id}.out"
        self.log_file = Path(os.devnull)
        self._launcher = launcher
        self._words = [__name__, *self._arguments(arguments.addresses, arguments.config)]
        if arguments.log_level:
            self._words += ["--log-level", arguments.log_level]

    def _spawn(self, stdout: int, stderr: int) -> Process:
        with open(os.devnull) as nothing:
            return Program(self._launcher, self._words, cwd=Path.cwd(), stdin=nothing.fileno(), stdout=stdout, stderr=2)


def _serve(launcher: Launcher, arguments: argparse.Namespace, signals: Sequence[int]) -> int:
    """Run the nodes until `signals` is no longer empty, or all have ended. After a second signal, this returns without
    waiting for the nodes.
    """
    nodes = [_ServedNode(launcher, id, arguments) for id in range(1, arguments.nodes + 1)]
    try:
        for node in nodes:
            node.launch()
            try:
                node.wait_ready(math.inf)
            except RuntimeError:
                return 2 if node.exit_status == 2 else 1  # the node has printed the reason
            with suppress(OSError):  # a closed pipe must not stop the nodes
                print(node.output, end="", flush=True)
        arguments.default.remember(arguments.data_dir)
        first = arguments.addresses[0]
        has_variable = os.environ.get("RAFTKV_PROFILE") or os.environ.get("RAFTKV_URL")
        is_default = first == client_arguments.DEFAULT_ADDRESS and not has_variable
        client = program_name() if is_default else f"{program_name()} {first}"
        _note(f"The data is in {arguments.data_dir}. Ctrl-C stops. In another terminal, try: {client} SET colour blue")
        while nodes and not signals:
            time.sleep(_POLL_S)
            for node in [node for node in nodes if not node.is_running]:
                nodes.remove(node)
                _note(f"node {node.id} has ended with status {node.exit_status}")
        return 0 if signals else 1
    finally:
        for node in nodes:
            node.send_signal(SIGCONT)
            node.send_signal(signal.SIGTERM)
        while len(signals) < 2 and any(node.is_running for node in nodes):
            time.sleep(_POLL_S)


def _note(line: str) -> None:
    with suppress(OSError):
        print(line, file=sys.stderr, flush=True)


if __name__ == "__main__":  # the process of a node, started by `_ServedNode`
    from raftkv.tools.daemon.main import main as run_node

    sys.argv[0] = "raftkv-node"
    sys.exit(run_node(port_option="--port"))
