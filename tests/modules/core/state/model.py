"""A slow, simple model of the state machine.

It keeps every result, checks all sessions at every entry, and finds the oldest one by its last use.
"""

from contextlib import suppress
from dataclasses import dataclass, field

from raftkv.common.protocol.operations import Code, Malformed, Operation, Result, Status, decode_batch
from raftkv.core.raft.types import Entry, EntryKind
from raftkv.core.state.term_settings import TermSettings, decode_settings
from raftkv.core.state.text_commands import parse_text
from tests.support.machines import Record


@dataclass
class ModelSession:
    last_use: tuple[int, int]
    """Entry, and position within it."""
    last_use_ms: int
    lowest_pending: int = 1
    results: dict[int, Result] = field(default_factory=dict)


@dataclass
class Model:
    keys: dict[bytes, Record] = field(default_factory=dict)
    sessions: dict[int, ModelSession] = field(default_factory=dict)
    settings: TermSettings = field(default_factory=lambda: TermSettings(b"", 0, 0, 0))
    revision: int = 0
    time_ms: int = 0

    def apply(self, entry: Entry) -> list[Result]:
        self.time_ms = max(self.time_ms, entry.time_ms)
        if entry.kind in (EntryKind.NO_OP, EntryKind.SETTINGS):
            with suppress(Malformed):
                self.settings = decode_settings(entry.payload)
        self.end_sessions()
        try:
            if entry.kind in (EntryKind.NO_OP, EntryKind.CONFIGURATION, EntryKind.SETTINGS, EntryKind.RENEWALS):
                return []
            if entry.kind is EntryKind.TEXT:
                return [self.change(parse_text(entry.payload.decode()))]
            batch = decode_batch(entry.payload)
        except ValueError:
            return [Result(Status.MALFORMED)]
        if batch.session == 0:
            return [self.without_session(op, entry.index, i) for i, op in enumerate(batch.operations)]
        if batch.session in self.sessions:
            session = self.sessions[batch.session]
            session.last_use, session.last_use_ms = (entry.index, 0), self.time_ms
            session.lowest_pending = max(session.lowest_pending, batch.lowest_pending)
        return [self.in_session(op, batch.session) for op in batch.operations]

    def end_sessions(self) -> None:
        oldest_first = sorted(self.sessions, key=lambda s: self.sessions[s].last_use)
        too_many = oldest_first[: max(0, len(oldest_first) - self.settings.max_sessions)]
        idle = [
            s for s in oldest_first if self.time_ms - self.sessions[s].last_use_ms > self.settings.session_timeout_ms
        ]
        for session in {*too_many, *idle}:
            del self.sessions[session]

    def without_session(self, operation: Operation, index: int, position: int) -> Result:
        if operation.code is Code.OPEN_SESSION:
            session = index * 65536 + position
            self.sessions[session] = ModelSession((index, position), self.time_ms)
            self.end_sessions()
            return Result(Status.DONE, session)
        return self.change(operation)

    def in_session(self, operation: Operation, session_id: int) -> Result:
        session = self.sessions.get(session_id)
        if session is None:
            return Result(Status.SESSION_UNKNOWN)
        lowest = session.lowest_pending
        if operation.sequence >= lowest and operation.sequence in session.results:
            return session.results[operation.sequence]
        if operation.code is Code.CLOSE_SESSION:
            del self.sessions[session_id]
            return Result(Status.DONE)
        if operation.sequence < lowest:
            return Result(Status.SEQUENCE_STALE)
        if operation.sequence >= lowest + self.settings.max_unanswered:
            return Result(Status.TOO_MANY_UNANSWERED)
        session.results[operation.sequence] = self.change(operation)
        return session.results[operation.sequence]

    def state_bytes(self) -> int:
        return _size_of({key: record.value for key, record in self.keys.items()})

    def change(self, operation: Operation) -> Result:
        old = self.keys.get(operation.key)
        match operation.code:
            case Code.SET:
                is_possible = True
            case Code.SET_IF_ABSENT:
                is_possible = old is None
            case Code.COMPARE_AND_SET:
                is_possible = old is not None and old.value == operation.expected
            case Code.DELETE:
                is_possible = old is not None
            case _:
                return Result(Status.MALFORMED)
        if not is_possible:
            return Result(Status.NOT_DONE)
        if operation.code is not Code.DELETE:
            after = {key: record.value for key, record in self.keys.items()} | {operation.key: operation.value}
            if self.settings.max_state_bytes and self.state_bytes() < _size_of(after) > self.settings.max_state_bytes:
                return Result(Status.NO_SPACE)
        self.revision += 1
        if operation.code is Code.DELETE:
            del self.keys[operation.key]
        elif old is None:
            self.keys[operation.key] = Record(operation.value, self.revision, self.revision, 1)
        else:
            self.keys[operation.key] = Record(operation.value, old.create_revision, self.revision, old.version + 1)
        return Result(Status.DONE)


def _size_of(values: dict[bytes, bytes]) -> int:
    return sum(len(key) + len(value) + 160 for key, value in values.items())
