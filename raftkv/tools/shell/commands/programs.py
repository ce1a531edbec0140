"""Runs a program while the client holds a lock or a lease, or is the winner of an election among clients.

A lock or leadership lasts as long as its lease. Afterwards another client can get it, so the program must end before
the lease does. If the cluster does not renew the lease, the program gets SIGTERM when a third of the lease's TTL
remains, and SIGKILL when nothing remains. If this process is killed, a helper process (/bin/sh) notices this and kills
the program. But while this process is paused, as by Ctrl-Z, nobody watches the lease.

If this process is in the foreground of a terminal, the program shares the terminal: Ctrl-C, Ctrl-Z and a prompt for a
password work. Otherwise the program gets its own process group, and this process sends signals to the whole group.
"""

__lazy_modules__ = [
    "raftkv.client.coordination.holds.elections",
    "raftkv.client.coordination.holds.leases",
    "raftkv.client.coordination.holds.locks",
    "subprocess",
]

import os
import signal
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import contextmanager, suppress
from dataclasses import dataclass
from functools import partial
from subprocess import DEVNULL, PIPE, Popen, TimeoutExpired
from typing import IO, Final

from raftkv.client.client import Client
from raftkv.client.coordination.holds.elections import Election
from raftkv.client.coordination.holds.leases import Lease
from raftkv.client.coordination.holds.locks import Lock
from raftkv.client.errors import Error, NotApplied, NotHeld
from raftkv.client.internal import cluster_of, settings_of
from raftkv.tools.console.startup import signals

STOP_SIGNALS: Final = signals("SIGINT", "SIGTERM", "SIGHUP", "SIGQUIT")
_FROM_TERMINAL: Final = signals("SIGINT", "SIGQUIT")
"""A terminal sends these to the program itself, so they are not passed on to a program that shares the terminal."""
_PASSED_ON: Final = (*STOP_SIGNALS, *signals("SIGUSR1", "SIGUSR2"))
CHECK_INTERVAL_S: Final = 0.1
"""The interval between checks of the lease. The client library reports a lease as lost at least this long before
another client can hold the lock."""
_NOT_STARTED_STATUS: Final = {"PERMISSION_DENIED": 126, "NOT_FOUND": 127}
_NOT_FREE_STATUS: Final = 124
_OTHER_STATUS: Final = 125
_PASSWORDS: Final = {"RAFTKV_PASSWORD", "RAFTKV_PASSWORD_FILE"}
_KILL_AT_END: Final = b'read -r target && { read -r _ || kill -s KILL -- "$target"; }'


class Terminated(KeyboardInterrupt):
    """SIGTERM or SIGHUP has ended a command. Unlike Ctrl-C, they end the interactive client too. The argument is the
    exit status."""


type Holding = Lock | Election | Lease


@dataclass(frozen=True)
class Held:
    """A lock, leadership or lease that the client holds until a program has ended."""

    holding: Holding
    ttl: int
    """The lease's TTL in seconds."""
    release: Callable[[], object]
    program: Sequence[bytes]
    environment: Mapping[str, str | bytes]


class NotFree(NotApplied):
    """Other clients have held the lock or the leadership for the whole time that the user wanted to wait."""

    def __init__(self, message: str) -> None:
        super().__init__(f"{message}; nothing was done", "DEADLINE_EXCEEDED")


class NotStarted(NotApplied):
    """The system can't start the program."""


def status_of(error: Error) -> int:
    """The exit status if the program did not start, or the lease was not renewed in time: the same numbers as `timeout`
    and `env` use."""
    if isinstance(error, NotStarted):
        return _NOT_STARTED_STATUS[error.code]
    return _NOT_FREE_STATUS if isinstance(error, NotFree) else _OTHER_STATUS


def disable_fork_handlers() -> None:
    """Switch off grpcio's fork handlers. Call this before grpcio is imported.

    The handlers write to standard error when `run_program` forks, and that fork does not need them. The program does
    not inherit the setting, since `os.environ` stays as it is.
    """
    os.putenv("GRPC_ENABLE_FORK_SUPPORT", "0")


def environment_of(client: Client) -> dict[str, str | bytes]:
    """Environment variables with which the program can run `raftkv` without an address."""
    given = cluster_of(client).access.arguments
    scheme = "https://" if given.get("tls") else ""
    is_file = isinstance(given.get("password"), os.PathLike)
    variables = {
        "RAFTKV_PROFILE": settings_of(client).profile,
        "RAFTKV_CACERT": given.get("ca"),
        "RAFTKV_CERT": given.get("cert"),
        "RAFTKV_KEY": given.get("key"),
        "RAFTKV_USER": given.get("user"),
        "RAFTKV_PASSWORD_FILE" if is_file else "RAFTKV_PASSWORD": given.get("password"),
    }
    found: dict[str, str | bytes] = {
        name: os.path.abspath(value) if isinstance(value, os.PathLike) else str(value)
        for name, value in variables.items()
        if value
    }
    return found | {"RAFTKV_ADDRESSES": " ".join(scheme + address for address in settings_of(client).addresses)}


@contextmanager
def caught(numbers: Sequence[int]) -> Iterator[list[int]]:
    """Collect the signals `numbers` that arrive within the `with` block. A signal that the process ignores stays
    ignored, as `nohup` needs it. But SIGINT is always collected: shells start background processes with SIGINT ignored,
    and `kill -INT` has to stop these too."""
    received = list[int]()
    caught = [number for number in numbers if number == signal.SIGINT or signal.getsignal(number) != signal.SIG_IGN]
    before = {number: signal.signal(number, lambda number, _: received.append(number)) for number in caught}
    try:
        yield received
    finally:
        for number, handler in before.items():
            signal.signal(number, handler)


@contextmanager
def interruptible() -> Iterator[None]:
    """Let the first Ctrl-C in this block raise KeyboardInterrupt. Afterwards SIGINT has its former handler, so within
    `caught`, only this block can raise KeyboardInterrupt.
    """

    def interrupt(*_: object) -> None:
        signal.signal(signal.SIGINT, before)  # the exception may come too late for the `finally`
        raise KeyboardInterrupt

    before = signal.getsignal(signal.SIGINT)
    try:
        signal.signal(signal.SIGINT, interrupt)
        yield
    finally:
        signal.signal(signal.SIGINT, before)


def interrupted_by(received: Sequence[int], status: int) -> KeyboardInterrupt:
    """Return the exception to raise after these signals have ended a command."""
    return KeyboardInterrupt(status) if {*received} <= {*_FROM_TERMINAL} else Terminated(status)


def run_program(held: Held, stdin: int | None, stdout: int | None) -> tuple[int, list[int]]:
    """Run the program. Returns its exit status (128 + n if signal n ended it), and those of STOP_SIGNALS that this
    process received. Raises an Error if the program did not start, or the lease was not renewed in time."""
    if not hasattr(os, "fork"):
        reason = "on Windows it could outlive the lease; use WSL, or the Python client"
        raise NotApplied(f"cannot start {os.fsdecode(held.program[0])}: {reason}", "UNIMPLEMENTED")
    # If the client's password came from a file, an inherited RAFTKV_PASSWORD would have priority over that file.
    left_out = {*_PASSWORDS} if _PASSWORDS & held.environment.keys() else set()
    if "RAFTKV_PROFILE" in held.environment:
        left_out.add("RAFTKV_USER")  # --profile has overridden this variable
    inherited = {name: value for name, value in os.environ.items() if name not in left_out}
    # The helper starts before the program: if it can't start, the program has done nothing yet.
    with caught(_PASSED_ON) as received, _helper() as its_input:
        shares_terminal = _is_in_foreground()
        sign = 1 if shares_terminal else -1  # a negative id stands for the process group
        try:
            process = Popen(
                held.program,
                env={**inherited, **held.environment},
                stdin=stdin,
                stdout=stdout,
                start_new_session=not shares_terminal,
                # The child sends its id to the helper before it calls exec. If this process did so afterwards, it could
                # be killed in between, and the program would go on without the lease.
                preexec_fn=lambda: its_input.write(b"%d\n" % (sign * os.getpid())),
            )
        except (OSError, ValueError) as error:  # ValueError: a zero byte in a word
            raise _not_started(held.program[0], error) from None
        target = sign * process.pid
        try:
            _watch_over(held, process, partial(_send, target), received, _FROM_TERMINAL if shares_terminal else ())
        except BaseException:
            _send(target, signal.SIGKILL)
            raise
    status = process.returncode if process.returncode >= 0 else 128 - process.returncode
    return status, [number for number in received if number in STOP_SIGNALS]


def _watch_over(
    held: Held, process: Popen[bytes], send: Callable[[int], None], received: list[int], not_passed_on: Sequence[int]
) -> None:
    """Wait until the program has ended. If the lease is not renewed in time, end the program, and raise NotHeld."""
    passed_on = 0
    is_warned = False
    while process.poll() is None:
        for number in received[passed_on:]:
            passed_on += 1
            if number not in not_passed_on:
                send(number)
        remaining = held.holding.remaining
        if not remaining:
            send(signal.SIGKILL)
        elif remaining < held.ttl / 3 and not is_warned:
            send(signal.SIGTERM)
        is_warned = is_warned or remaining < held.ttl / 3
        with suppress(TimeoutExpired):
            process.wait(min(CHECK_INTERVAL_S, remaining or CHECK_INTERVAL_S))
    # Fail even if the lease was renewed after the signal, since the signal may have kept the program from finishing its
    # work.
    if is_warned:
        raise NotHeld(
            "the program got a signal to end, because the lease was not renewed in time or was revoked, or the key of "
            "the lock or election was deleted"
        )


def _send(target: int, number: int) -> None:
    with suppress(ProcessLookupError, PermissionError):
        os.kill(target, number)


def _is_in_foreground() -> bool:
    """Whether Ctrl-C and the like on a terminal send signals to this process."""
    with suppress(OSError), open(os.ctermid(), "rb", buffering=0) as terminal:
        return os.tcgetpgrp(terminal.fileno()) == os.getpgrp()
    return False


@contextmanager
def _helper() -> Iterator[IO[bytes]]:
    """Start a helper that kills the program if this process ends within the `with` block. Yields the helper's standard
    input, for the id of the program's process, or the negative id of its process group."""
    command = [b"/bin/sh", b"-c", _KILL_AT_END]
    try:
        helper = Popen(command, bufsize=0, stdin=PIPE, stdout=DEVNULL, stderr=DEVNULL, start_new_session=True)
    except OSError as error:
        raise _not_started(command[0], error) from None
    assert helper.stdin is not None
    try:
        yield helper.stdin
    finally:
        # The helper ends after the id and one more line. If no process was created, an empty line replaces the id.
        helper.communicate(b"\n\n")


def _not_started(program: bytes, error: OSError | ValueError) -> NotStarted:
    name = os.fsdecode(program)
    reason = getattr(error, "strerror", None) or str(error)
    code = "NOT_FOUND" if isinstance(error, FileNotFoundError) else "PERMISSION_DENIED"
    return NotStarted(f"cannot start {name}: {reason}", code)
