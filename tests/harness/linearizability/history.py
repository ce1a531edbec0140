"""Histories: the operations that clients requested, and the responses that they got.

A history is a list of operations on keys, each with the time of its invocation and, if it returned, the time of its
return and the outcome. An operation took effect, if at all, at one moment between the two. There are three outcomes:

* OK: it was applied, and `result` is what the client was told.
* NOT_APPLIED: the client was told that it was not applied and never will be.
* UNKNOWN: a timeout, a lost connection, or a client that still waits. The operation may take effect at any moment after
  its invocation, even long after the client gave up, or never.

The times of a `Recorder` are strictly increasing, also in a simulator, where much happens at the same virtual time.
With real time, `invoke` before the call and `Call.returned` after it, from any thread, give intervals that contain the
true ones, so every violation found in them is real. Histories with the same clock can be merged: operations with equal
times count as concurrent.

Files are JSON lines, one operation each. Bytes that are not UTF-8 are written with `surrogateescape`.
"""

import json
import math
import threading
import time
from collections.abc import Callable, Iterable
from dataclasses import dataclass, replace
from enum import StrEnum
from pathlib import Path
from typing import Any, Final


class Kind(StrEnum):
    """What an operation does; the name of the client's command."""

    GET = "get"
    SET = "set"
    DELETE = "del"
    SET_IF_ABSENT = "setnx"
    COMPARE_AND_SET = "cas"
    TRANSACTION = "txn"


class Outcome(StrEnum):
    OK = "ok"
    NOT_APPLIED = "not_applied"
    UNKNOWN = "unknown"


_RESULT_TYPES: Final = {
    Kind.GET: (bytes, type(None)),
    Kind.SET: (type(None),),
    Kind.DELETE: (bool,),
    Kind.SET_IF_ABSENT: (bool,),
    Kind.COMPARE_AND_SET: (bool,),
    Kind.TRANSACTION: (type(None),),
}
type Pairs = tuple[tuple[bytes, bytes | None], ...]
"""Keys and their values; None: the key does not exist."""


@dataclass(frozen=True, slots=True)
class Operation:
    client: str
    """The client. Only a drawing uses it: operations of one client may overlap, after a timeout for example."""
    kind: Kind
    key: bytes
    invoked_at: float
    """Seconds, of any clock that the whole history shares."""
    returned_at: float | None = None
    """When the client got a response or gave up; None: it still waited at the end of the history."""
    outcome: Outcome = Outcome.UNKNOWN
    value: bytes = b""
    """The value to write, for SET, SET_IF_ABSENT and COMPARE_AND_SET."""
    expected: bytes = b""
    """For COMPARE_AND_SET: the value that the key has to have."""
    result: bytes | bool | None = None
    """If the outcome is OK. GET: the value, None if there was none. DELETE, SET_IF_ABSENT, COMPARE_AND_SET: whether it
    was done. SET: None."""
    note: str = ""
    """The node that responded, or the error."""
    found: Pairs = ()
    """What a TRANSACTION found, before it wrote. Its `key` is empty."""
    written: Pairs = ()
    """What a TRANSACTION wrote; if its outcome is unknown, what it writes if it happens."""

    def __post_init__(self) -> None:
        """Refuse contradictory operations (ValueError), which would mislead the checker."""
        if self.returned_at is not None and not self.invoked_at <= self.returned_at:
            raise ValueError(f"returned at {self.returned_at}, before it was invoked at {self.invoked_at}")
        if self.returned_at is None and self.outcome is not Outcome.UNKNOWN:
            raise ValueError("it has an outcome but did not return")
        if self.outcome is Outcome.OK and not isinstance(self.result, _RESULT_TYPES[self.kind]):
            raise ValueError(f"{self.result!r} is no result of {self.kind}")

    def __str__(self) -> str:
        """One line: `c1 cas x "1" "2" -> done`."""
        return f"{self.client} {self.kind} {shown(self.key)} {self.summary}".strip()

    @property
    def keys(self) -> tuple[bytes, ...]:
        """All keys that it concerns."""
        if self.kind is not Kind.TRANSACTION:
            return (self.key,)
        return tuple(dict.fromkeys(key for key, _ in self.found + self.written))

    @property
    def took_effect_by(self) -> float:
        """The moment before which it took effect, if at all: its return, or infinity if its outcome is not OK."""
        return self.returned_at if self.outcome is Outcome.OK and self.returned_at is not None else math.inf

    @property
    def summary(self) -> str:
        """The arguments and the response."""
        if self.kind is Kind.TRANSACTION:
            found, written = (
                ", ".join(f"{shown(key)} = {shown(value)}" for key, value in pairs) or "nothing"
                for pairs in (self.found, self.written)
            )
            return f"found {found}; wrote {written}" + ("" if self.outcome is Outcome.OK else f" {self._response}")
        words = [shown(self.expected)] if self.kind is Kind.COMPARE_AND_SET else []
        if self.kind not in (Kind.GET, Kind.DELETE):
            words.append(shown(self.value))
        return " ".join([*words, self._response]).strip()

    @property
    def _response(self) -> str:
        if self.outcome is not Outcome.OK:
            return "-> ?" if self.outcome is Outcome.UNKNOWN else "-> not applied"
        if self.kind is Kind.GET:
            return f"-> {shown(self.result)}"
        if self.kind is Kind.SET:
            return ""
        return "-> done" if self.result else "-> not done"


def shown(value: object) -> str:
    """A value in one printable line: bytes in quotes, and `nothing` for None."""
    if value is None:
        return "nothing"
    if not isinstance(value, bytes):
        return str(value)
    text = value.decode(errors="backslashreplace")
    return '"' + "".join(c if c.isprintable() else c.encode("unicode_escape").decode() for c in text) + '"'


class Call:
    """An unfinished operation. End it with one of the three methods, once; otherwise it is unknown."""

    def __init__(self, recorder: Recorder, position: int) -> None:
        self._recorder = recorder
        self._position = position

    def returned(self, result: bytes | bool | None = None, note: str = "") -> None:
        """It was applied, and `result` is what the client was told (as in `Operation.result`)."""
        self._recorder._end(self._position, Outcome.OK, result, note)

    def transacted(self, found: Pairs, written: Pairs) -> None:
        """A transaction was carried out: it found this, and wrote that."""
        self._recorder._end(self._position, Outcome.OK, found=found, written=written)

    def perhaps_written(self, written: Pairs) -> None:
        """The client of a transaction gave up. If it happened, it wrote this."""
        self._recorder._end(self._position, Outcome.UNKNOWN, written=written)

    def not_applied(self, note: str = "") -> None:
        """The client was told that it was not applied."""
        self._recorder._end(self._position, Outcome.NOT_APPLIED, None, note)

    def unknown(self, note: str = "") -> None:
        """The client gave up."""
        self._recorder._end(self._position, Outcome.UNKNOWN, None, note)


class Recorder:
    """Records a history from any number of threads."""

    def __init__(self, clock: Callable[[], float] = time.monotonic) -> None:
        """`clock` gives seconds, real or simulated."""
        self._clock = clock
        self._lock = threading.Lock()
        self._last_time = -math.inf
        self._operations: list[Operation] = []

    def invoke(self, client: str, kind: Kind, key: bytes, value: bytes = b"", expected: bytes = b"") -> Call:
        """Record that `client` is about to begin this operation."""
        with self._lock:
            self._operations.append(Operation(client, kind, key, self._now(), value=value, expected=expected))
            return Call(self, len(self._operations) - 1)

    def invoke_again(self, call: Call) -> Call:
        """Record another operation that was invoked at the same time."""
        with self._lock:
            begun = self._operations[call._position]
            self._operations.append(Operation(begun.client, begun.kind, begun.key, begun.invoked_at))
            return Call(self, len(self._operations) - 1)

    def history(self) -> list[Operation]:
        """All operations so far, by invocation. Unfinished ones have an unknown outcome."""
        with self._lock:
            return list(self._operations)

    def _end(
        self,
        position: int,
        outcome: Outcome,
        result: bytes | bool | None = None,
        note: str = "",
        found: Pairs = (),
        written: Pairs = (),
    ) -> None:
        with self._lock:
            begun = self._operations[position]
            assert begun.returned_at is None, f"ended twice: {begun}"
            self._operations[position] = replace(
                begun,
                returned_at=self._now(),
                outcome=outcome,
                result=result,
                note=note,
                found=found,
                written=written,
            )

    def _now(self) -> float:
        self._last_time = max(self._clock(), math.nextafter(self._last_time, math.inf))
        return self._last_time


class BadHistory(ValueError):
    """A file that is not a history; the message names the line."""


def dump(history: Iterable[Operation], path: Path) -> None:
    """Write a history to a file."""
    with path.open("w", encoding="utf-8") as file:
        for operation in history:
            file.write(json.dumps(_to_json(operation)) + "\n")


def load(path: Path) -> list[Operation]:
    """Read a history from a file. Raises BadHistory, or OSError."""
    history = []
    with path.open(encoding="utf-8", errors="surrogateescape") as file:
        for number, line in enumerate(file, start=1):
            try:
                history.append(_from_json(json.loads(line)))
            except (ValueError, TypeError, KeyError, AttributeError) as error:
                raise BadHistory(f"{path}, line {number}: not an operation of a history ({error})") from None
    return history


def _to_json(operation: Operation) -> dict[str, Any]:
    return {
        "client": operation.client,
        "kind": operation.kind,
        "key": _text(operation.key),
        "invoked_at": operation.invoked_at,
        "returned_at": operation.returned_at,
        "outcome": operation.outcome,
        "value": _text(operation.value),
        "expected": _text(operation.expected),
        "result": _text(operation.result) if isinstance(operation.result, bytes) else operation.result,
        "note": operation.note,
        **({"found": _texts(operation.found), "written": _texts(operation.written)} if not operation.key else {}),
    }


def _texts(pairs: Pairs) -> list[tuple[str, str | None]]:
    return [(_text(key), None if value is None else _text(value)) for key, value in pairs]


def _pairs(texts: Iterable[tuple[str, str | None]]) -> Pairs:
    return tuple((_bytes(key), None if value is None else _bytes(value)) for key, value in texts)


def _from_json(fields: dict[str, Any]) -> Operation:
    result = fields.get("result")
    return Operation(
        client=str(fields["client"]),
        kind=Kind(fields["kind"]),
        key=_bytes(fields["key"]),
        invoked_at=float(fields["invoked_at"]),
        returned_at=None if fields["returned_at"] is None else float(fields["returned_at"]),
        outcome=Outcome(fields["outcome"]),
        value=_bytes(fields.get("value", "")),
        expected=_bytes(fields.get("expected", "")),
        result=_bytes(result) if isinstance(result, str) else result,
        note=str(fields.get("note", "")),
        found=_pairs(fields.get("found", ())),
        written=_pairs(fields.get("written", ())),
    )


def _text(data: bytes) -> str:
    return data.decode(errors="surrogateescape")


def _bytes(text: str) -> bytes:
    return text.encode(errors="surrogateescape")
