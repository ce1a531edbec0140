"""A state machine with its log: each method of `Driver` appends one entry and applies it."""

from dataclasses import replace

from raftkv.common.protocol.operations import Batch, Code, Operation, Result, Status, encode_batch
from raftkv.core.raft.types import Entry, EntryKind
from raftkv.core.state.hooks import NO_HOOKS, Hooks
from raftkv.core.state.machine import StateMachine
from raftkv.core.state.term_settings import TermSettings, encode_settings

SETTINGS = TermSettings(cluster_id=b"c" * 16, max_sessions=3, session_timeout_ms=1000, max_unanswered=4)

DONE = Result(Status.DONE)
NOT_DONE = Result(Status.NOT_DONE)
MALFORMED = Result(Status.MALFORMED)
SESSION_UNKNOWN = Result(Status.SESSION_UNKNOWN)
SEQUENCE_STALE = Result(Status.SEQUENCE_STALE)
TOO_MANY_UNANSWERED = Result(Status.TOO_MANY_UNANSWERED)
NO_SPACE = Result(Status.NO_SPACE)


def set_(key: bytes, value: bytes, sequence: int = 0) -> Operation:
    return Operation(Code.SET, key, value, sequence=sequence)


def delete(key: bytes, sequence: int = 0) -> Operation:
    return Operation(Code.DELETE, key, sequence=sequence)


def set_if_absent(key: bytes, value: bytes, sequence: int = 0) -> Operation:
    return Operation(Code.SET_IF_ABSENT, key, value, sequence=sequence)


def compare_and_set(key: bytes, expected: bytes, new: bytes, sequence: int = 0) -> Operation:
    return Operation(Code.COMPARE_AND_SET, key, new, expected, sequence)


OPEN = Operation(Code.OPEN_SESSION)
CLOSE = Operation(Code.CLOSE_SESSION)


class Driver:
    """`machine` has applied all of `log`. `time_ms` is the log time of the entries to come."""

    def __init__(self, settings: TermSettings | None = SETTINGS, hooks: Hooks = NO_HOOKS) -> None:
        self.machine = StateMachine(hooks)
        self.log: list[Entry] = []
        self.term = 1
        self.time_ms = 0
        if settings is not None:
            self.no_op(settings)

    def apply(self, kind: EntryKind, payload: bytes) -> list[Result]:
        entry = Entry(len(self.log) + 1, self.term, kind, payload, self.time_ms)
        self.log.append(entry)
        return self.machine.apply(entry)

    def no_op(self, settings: TermSettings) -> None:
        assert self.apply(EntryKind.NO_OP, encode_settings(settings)) == []

    def change_leader(self, **settings: int) -> None:
        """A new term begins: its NO-OP, with SETTINGS but for those named."""
        self.term += 1
        self.no_op(replace(SETTINGS, **settings))  # type: ignore[arg-type]

    def batch(self, *operations: Operation, session: int = 0, lowest_pending: int = 0) -> list[Result]:
        return self.apply(EntryKind.BATCH, encode_batch(Batch(operations, session, lowest_pending)))

    def text(self, request: str) -> list[Result]:
        return self.apply(EntryKind.TEXT, request.encode())

    def open_session(self) -> int:
        [result] = self.batch(OPEN)
        assert result.status is Status.DONE
        return result.value


def replayed(log: list[Entry]) -> StateMachine:
    """A machine that has applied `log` from the start."""
    machine = StateMachine()
    for entry in log:
        machine.apply(entry)
    return machine
