"""The program `raftkv playground`: runs a cluster in this process, and opens the page in which one can break it."""

import argparse
import os
import signal
import threading
import webbrowser
from collections.abc import Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from typing import NoReturn

from raftkv.common.system.platforms import HAS_DESKTOP
from raftkv.common.system.sockets import FORBIDDEN_PORT, is_forbidden
from raftkv.tools.console.arguments import Parser, program_name, whole_number
from raftkv.tools.console.program import Failed, exit_status
from raftkv.tools.console.startup import STOP_SIGNALS, handle_stop_signals
from raftkv.tools.playground.cluster import MAX_SIZE
from raftkv.tools.playground.document import page
from raftkv.tools.playground.lessons.lesson import SIZE
from raftkv.tools.playground.server import HOST, PageServer
from raftkv.tools.playground.session import PlaygroundSession


class _StopRequested(BaseException):
    """A signal has asked the program to stop."""


def main(argv: Sequence[str]) -> int:
    """Run the program until a signal stops it. Returns the exit status: 0, 1 if it can't run, 2 for wrong usage."""
    program = f"{program_name()} playground"
    return exit_status(program, lambda: _run(_parse_arguments(program, argv)))


def _stop(*_: object) -> NoReturn:
    for number in STOP_SIGNALS:
        signal.signal(number, signal.SIG_IGN)  # a second signal must not interrupt the shutdown
    raise _StopRequested


def _parse_arguments(program: str, argv: Sequence[str]) -> argparse.Namespace:
    """Parse the command line. Raises WrongUsage."""
    parser = Parser(
        prog=program,
        description="Runs a Raft cluster in this process, and opens a web page that shows it. On the page you can "
        "write keys, kill and pause nodes, partition the network, and take lessons. Ctrl-C stops the "
        "cluster. Nothing is stored on disk.",
    )
    parser.add_argument(
        "--nodes",
        type=whole_number(1, MAX_SIZE),
        default=SIZE,
        metavar="N",
        help=f"number of nodes, up to {MAX_SIZE} (default: {SIZE}; lessons always have {SIZE})",
    )
    parser.add_argument(
        "--port", type=whole_number(0, 65535), default=0, help="port of the page, on 127.0.0.1 (default: any free port)"
    )
    parser.add_argument("--no-browser", action="store_true", help="only print the address of the page")
    return parser.parse_args(argv)


def _run(arguments: argparse.Namespace) -> int:
    try:
        with suppress(_StopRequested):
            handle_stop_signals(_stop)
            _serve(arguments)
    except (OSError, RuntimeError) as error:  # TimeoutError is an OSError
        raise Failed(str(error)) from None
    return 0


def _serve(arguments: argparse.Namespace) -> None:
    session = PlaygroundSession(arguments.nodes)
    # The session is not thread-safe, and the server has a thread for each connection.
    replicas = ThreadPoolExecutor(1, "replicas")
    try:
        server = PageServer(
            arguments.port,
            lambda secret: page(secret=secret),
            lambda *known: replicas.submit(session.view, *known).result(),
            lambda action: replicas.submit(session.act, action).result(),
        )
    except OSError as error:
        reason = FORBIDDEN_PORT if is_forbidden(error) else error.strerror
        raise Failed(f"port {arguments.port} of {HOST} can't be used: {reason}") from None
    print(f"starts {arguments.nodes} nodes ...", flush=True)
    with server:
        print(f"The playground is at {server.url}\nCtrl-C ends it, and deletes its data.", flush=True)
        if not arguments.no_browser and has_browser(os.environ):
            # In a thread of its own: `open` may wait for the browser, which waits until `serve_forever` sends the page.
            threading.Thread(target=webbrowser.open, args=(server.url,), daemon=True).start()
        server.serve_forever()


def has_browser(environment: Mapping[str, str]) -> bool:
    """Whether there probably is a browser with a window. A text browser would hide what this program prints."""
    return HAS_DESKTOP or any(environment.get(name) for name in ("DISPLAY", "WAYLAND_DISPLAY", "BROWSER"))
