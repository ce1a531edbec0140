"""Logs what a lab node does, in the notation of the judge's stories, and ends the process after an error."""

import logging
import os
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any, Final, NoReturn

import grpc

from raftkv.core.storage.interface import StorageError
from raftkv.lab.interface import AppendEntries, Entry, RequestVote, Server
from raftkv.lab.notation import show_reply, show_request
from raftkv.lab.part2.interface import Command, Reply, Request
from raftkv.lab.program import Program, explain

log: Final = logging.getLogger("raftkv.lab")
_FAILURES: Final = {
    grpc.StatusCode.UNAVAILABLE: "unreachable",
    grpc.StatusCode.DEADLINE_EXCEEDED: "no reply in time",
    grpc.StatusCode.ABORTED: "dropped by its handler",
    grpc.StatusCode.FAILED_PRECONDITION: "refused; it is a real node, or was started with another list of addresses",
}


class Console:
    """Writes the log of a lab node.

    Successful heartbeats and repeated failures have the level DEBUG, since there are ten of them in a second.
    """

    def __init__(self, file: str, program: Program) -> None:
        self._file = file
        self._program = program
        self._role: tuple[str, int] | None = None
        self._last_failures: dict[int, grpc.StatusCode] = {}

    def report_step(self, raft: Server, arguments: tuple[Any, ...], result: Reply | None) -> None:
        """Log the RPC that a handler was called for, if any, and a new role or term."""
        match arguments:
            case (peer, request) if not isinstance(request, Entry):  # on_apply has two arguments too
                self._report_rpc(f"from S{peer}", request, result)
            case (peer, request, reply):
                self._last_failures.pop(peer, None)
                self._report_rpc(f"to S{peer}", request, reply)
        if self._role != (raft.role, raft.current_term):
            self._role = (raft.role, raft.current_term)
            log.info("is %s in term %d", raft.role.upper(), raft.current_term)

    def _report_rpc(self, direction: str, request: Request, reply: Reply | None) -> None:
        is_heartbeat = isinstance(request, AppendEntries) and not request.entries and reply and reply[1]
        level = logging.DEBUG if is_heartbeat else logging.INFO
        log.log(level, "%s: %s -> %s", direction, _request_line(request), show_reply(reply))

    def report_failed_rpc(self, peer: int, request: Request, error: grpc.RpcError) -> None:
        is_repeated = not isinstance(request, RequestVote) and self._last_failures.get(peer) == error.code()
        self._last_failures[peer] = error.code()
        reason = _FAILURES.get(error.code(), f"{error.code().name}: {error.details()}")
        if error.code() is grpc.StatusCode.FAILED_PRECONDITION and self._program.is_part2:
            reason += ", another LEASE_DURATION or CLOCK_DRIFT, or a solution of the first part"
        level = logging.DEBUG if is_repeated else logging.WARNING
        log.log(level, "to S%d: %s -> %s", peer, _request_line(request), reason)

    def report_client(self, text: str) -> None:
        log.info("from a client: ServeClient(%s)", _one_line(text))

    def report_applied(self, index: int, entry: Entry) -> None:
        log.info("applies entry %d: %s", index, _one_line(str(_as_typed(entry).command or "no-op")))

    @contextmanager
    def exit_on_error(self) -> Iterator[None]:
        """End the process if the block raises. Raft tolerates a crash, but not a half-finished step."""
        try:
            yield
        except BaseException as error:
            self.exit(error)

    def exit(self, error: BaseException) -> NoReturn:
        """Log the error, with the solution's line if it has one, and end all threads at once with exit status 1."""
        if isinstance(error, StorageError):
            log.error("stops: %s", error)
        else:
            text = explain(error)
            log.error("stops: %s: %s", self._file, "\n".join([text, *self._program.quote(text)]))
        os._exit(1)


def _as_typed(entry: Entry) -> Entry:
    """Replace a Command, which a story names only by its value, with the text that the client has sent."""
    command: object = entry.command
    return Entry(entry.term, f"SET {command.key} {command.value}") if isinstance(command, Command) else entry


def _request_line(request: Request) -> str:
    if isinstance(request, AppendEntries):
        request = request._replace(entries=tuple(map(_as_typed, request.entries)))
    return _one_line(show_request(request))


def _one_line(text: str) -> str:
    text = text if len(text) <= 160 else f"{text[:100]} ... {text[-55:]}"
    return "".join(letter if letter.isprintable() else repr(letter)[1:-1] for letter in text)
