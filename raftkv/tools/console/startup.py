"""Handles Ctrl-C and missing packages while a program is still importing its modules.

The import takes some 0.2 s, and neither case should end in a traceback. Ctrl-C ends the program at once and without a
message, since it has done nothing yet. Once a program handles Ctrl-C itself, it calls `leave_ctrl_c`; a node installs
its own signal handlers instead. If a package is missing, one line names the command that installs all of them.

Each tool's package imports this module before all others. It does nothing unless one of the programs below was started.
Other programs that import a tool handle Ctrl-C themselves, and get a ModuleNotFoundError if a package is missing.
"""

__lazy_modules__ = ["collections.abc", "raftkv.common.system.shell", "types", "typing"]

# Import only what is fast to import (not pathlib or typing): until this module has run, Ctrl-C still prints a
# traceback.
import gc
import io
import os
import signal
import sys
from collections.abc import Callable
from importlib.util import find_spec
from types import TracebackType
from typing import Any, Final

from raftkv.common.system.packages import OF_NODE, ROOT, falls_back, install_command
from raftkv.common.system.platforms import Unsupported, require_posix
from raftkv.common.system.shell import command, python_of
from raftkv.tools.console.streams import is_broken_pipe

PACKAGES: Final = {
    **{name: name for name in ("bcrypt", "cronsim", "cryptography", "fastcrc", "h11", "prompt_toolkit", "rich")},
    **{"grpc": "grpcio", "google": "protobuf", "yaml": "PyYAML"},
}
"""The packages that `pip install .` installs: import name -> name at PyPI."""
SCRIPTS: Final = [os.path.join(ROOT, name) for name in ("client.py", "raft_node.py", "storage.py")]
ADMIN: Final = os.path.join(ROOT, "raftkv", "admin.py")
MAIN: Final = os.path.join(ROOT, "raftkv", "__main__.py")
INSTALLED_COMMANDS: Final = ("raftkv", "raftkv-node", "raftkv-etcd")
_USUAL_THRESHOLDS: Final = gc.get_threshold()
_WHILE_IMPORTING: Final = 200_000
"""The garbage collector's first threshold while a program imports its modules, which leaves little garbage."""


def signals(*names: str) -> tuple[int, ...]:
    """The numbers of those of the signals that the system has. Windows has few."""
    return tuple(getattr(signal, name) for name in names if hasattr(signal, name))


STOP_SIGNALS: Final = signals("SIGTERM", "SIGINT", "SIGHUP", "SIGBREAK")
"""The signals that stop a node. It gets SIGHUP when its terminal is closed; under `nohup`, SIGHUP stays ignored.
SIGBREAK is Ctrl-Break on Windows."""
INTERRUPTED: Final = 130
"""The exit status that shells use for a program ended by Ctrl-C."""


def explain(kind: type[BaseException], error: BaseException, traceback: TracebackType | None) -> None:
    """A `sys.excepthook` that prints one line if a package is not installed, or the program needs another system. The
    exit status is 1, as after any uncaught exception."""
    if not (problem := str(error) if isinstance(error, Unsupported) else missing_package(error)):
        sys.__excepthook__(kind, error, traceback)
        return
    name = os.path.basename(sys.argv[0])
    program = {"admin.py": "python -m raftkv.admin", "__main__.py": "python -m raftkv"}.get(name, name)
    print(f"{program}: {problem}", file=sys.stderr)


def missing_package(error: BaseException) -> str:
    """If the error means that a dependency is not installed, a line with the fix; otherwise an empty text."""
    missing = error.name if isinstance(error, ModuleNotFoundError) and error.name else ""
    package = PACKAGES.get(missing.partition(".")[0])
    if package is None:
        return ""
    is_clone = os.path.exists(SCRIPTS[1])
    advice = "to install all that it needs, run " + install_command(*["-e", ROOT] if is_clone else PACKAGES.values())
    environment = os.path.join(ROOT, ".venv")
    if os.path.exists(python_of(environment)) and os.path.realpath(sys.prefix) != os.path.realpath(environment):
        advice += f"; or use {command(python_of(environment))}"
    return f"the package {package} is not installed for {sys.executable}: {advice}"


def require_packages_of_node(has_tls: bool = False) -> None:
    """Raise ImportError now if a package that a node needs is missing.

    Otherwise the error would come from each process that is about to be started, or from a node that already serves.
    """
    for name in ("google.protobuf", *OF_NODE, *["cryptography"] * has_tls):
        if not falls_back(name) and find_spec(name) is None:
            raise ModuleNotFoundError(f"No module named {name!r}", name=name)


def _end(*_: Any) -> None:
    os._exit(INTERRUPTED)


def _end_node(*_: Any) -> None:
    os._exit(0)


def handle_stop_signals(handler: Callable[[int, Any], object]) -> None:
    for number in STOP_SIGNALS:
        if signal.getsignal(number) != signal.SIG_IGN:  # under nohup, SIGHUP stays ignored
            signal.signal(number, handler)


def leave_ctrl_c() -> None:
    """Make Ctrl-C raise KeyboardInterrupt again."""
    if signal.getsignal(signal.SIGINT) is _end:
        signal.signal(signal.SIGINT, signal.default_int_handler)


def give_up_output(problem: str, error: OSError) -> bool:
    """After a write to standard output has failed, print the error, and discard all later output. If the reader of a
    pipe has closed it, as `head` does, this is no error: print nothing, and return False. Otherwise return True."""
    if not is_broken_pipe(error):
        print(f"{problem}: {error.strerror}", file=sys.stderr)
    _discard_output()  # otherwise the flush at exit would fail too
    return not is_broken_pipe(error)


def _open_closed_streams() -> None:
    """Open /dev/null for standard streams that were closed when the program started, as by `2>&-`. Otherwise the next
    file or connection could get descriptor 2, to which C libraries write errors. And while `sys.stderr` is None,
    `print(..., file=sys.stderr)` writes to standard output."""
    while (descriptor := os.open(os.devnull, os.O_RDWR)) <= 2:
        pass
    os.close(descriptor)
    if sys.stderr is None:
        sys.stderr = open(os.devnull, "w")  # noqa: SIM115 (open until the program ends)


class _LossyFile(io.FileIO):
    """Discards what can't be written, as on a full disk."""

    losses = 0

    def write(self, data: Any, /) -> int:
        rest = bytes(data)
        try:
            while rest and (written := super().write(rest)):
                rest = rest[written:]
        except OSError:
            pass
        self.losses += bool(rest)
        return len(data)


def lost_writes(stream: object) -> int:
    """How many writes the stream has discarded without an error."""
    file = getattr(stream, "buffer", None)
    return file.losses if isinstance(file, _LossyFile) else 0


def _ignore_errors_of_stderr() -> None:
    """Make standard error discard what it can't write, so that a lost message does not change the exit status.

    Python's own stream raises an error, keeps the text, and sets the status to 120 if it still can't write it at exit.
    """
    if sys.stderr is sys.__stderr__ and sys.stderr and not sys.stderr.isatty():
        file = _LossyFile(sys.stderr.fileno(), "w", closefd=False)
        sys.stderr = io.TextIOWrapper(file, sys.stderr.encoding, sys.stderr.errors, line_buffering=True)


def flush_or_discard_output() -> None:
    """Flush standard output, or discard it if that fails.

    A server's output has only messages and no result, so losing it must not cause Python's exit status 120.
    """
    try:
        if sys.stdout is not None:
            sys.stdout.flush()
    except OSError:
        _discard_output()


def _discard_output() -> None:
    os.dup2(os.open(os.devnull, os.O_WRONLY), sys.stdout.fileno())


def end_imports() -> None:
    """Restore the usual garbage collection, and freeze the objects that exist already. Otherwise a short command would
    spend a fifth of its time on collecting the modules when it exits. Does nothing unless one of raftkv's own programs
    is running.
    """
    if gc.get_threshold()[0] == _WHILE_IMPORTING:
        gc.freeze()
        gc.set_threshold(*_USUAL_THRESHOLDS)


def prepare(program: str) -> None:
    """Set up the handling of errors and signals for the program at this path, if it belongs to this package."""
    # On Windows, an installed command is an .exe archive, and `program` is the path of the `__main__.py` inside it.
    name = os.path.basename(program.removesuffix(f".exe{os.sep}__main__.py")).removesuffix(".exe")
    if program not in (*SCRIPTS, ADMIN, MAIN) and name not in INSTALLED_COMMANDS:
        return
    sys.excepthook = explain
    _open_closed_streams()
    _ignore_errors_of_stderr()
    is_node = name in ("raft_node.py", "raftkv-node", "raftkv-etcd")
    if name == "raftkv-etcd":
        require_posix()
    if is_node and hasattr(sys, "set_lazy_imports"):
        # A node's libraries must also finish their imports before an upgrade replaces their files.
        sys.set_lazy_imports("normal")
    if is_node or name in ("raftkv", "client.py", "__main__.py"):
        gc.set_threshold(_WHILE_IMPORTING)  # until `end_imports`; a node that has started sets its own threshold
    for number in STOP_SIGNALS if is_node else signals("SIGINT"):
        # A signal that the shell has set to be ignored stays ignored.
        if signal.getsignal(number) in (signal.SIG_DFL, signal.default_int_handler):
            signal.signal(number, _end_node if is_node else _end)


if file := getattr(sys.modules["__main__"], "__file__", None):
    prepare(os.path.realpath(file))
