"""Writes states, messages and a solution's own attributes as text, for stories and for the log of a running node."""

import reprlib
from collections.abc import Iterator, Sequence
from dataclasses import fields, is_dataclass
from enum import Enum
from typing import Any, Final

from raftkv.lab.interface import Entry, RequestVote, Server
from raftkv.lab.part2.interface import InstallSnapshot, Reply, Request
from raftkv.lab.properties import State

_INHERITED: Final = frozenset([*vars(Server(0, (), (0, None, ()))), "_lab_host"])


def show_state(state: State) -> str:
    vote = "no vote" if state.vote is None else f"voted for S{state.vote}"
    discarded = f"{state.offset}:{state.log[state.offset].term} | " if state.offset else ""
    log = discarded + _entries(state.log[state.offset + 1 :])
    return f"{state.role}, term {state.term}, {vote}, log {log}, commit {state.commit}"


def show_request(request: Request) -> str:
    if isinstance(request, RequestVote):
        return f"RequestVote(term {request.term}, last {request.last_log_index}:{request.last_log_term})"
    if isinstance(request, InstallSnapshot):
        index, term, _ = request.snapshot
        return f"InstallSnapshot(term {request.term}, last {index}:{term}{_note(request)})"
    term, prev, prev_term, entries, commit, _ = request
    return f"AppendEntries(term {term}, prev {prev}:{prev_term}, {_entries(entries)}, commit {commit}{_note(request)})"


def show_reply(reply: Reply | None) -> str:
    return f"{'yes' if reply[1] else 'no'} (term {reply.term}{_note(reply)})" if reply else "no reply"


def _entries(entries: Sequence[Entry]) -> str:
    return "[" + " ".join(f"{entry.command or '-'}:{entry.term}" for entry in entries) + "]"


def _note(message: Request | Reply) -> str:
    return f", note {note}" if (note := getattr(message, "note", 0)) else ""


def own_attributes(node: Server) -> Iterator[tuple[str, object]]:
    """Yield the attributes that the solution has added. An object's fields count separately, as in `lead.reads`."""
    for name, value in vars(node).items():
        if name not in _INHERITED:
            parts = [(f"{name}.{field}", part) for field, part in _fields(value).items()]
            yield from parts or [(name, value)]


def _fields(value: Any) -> dict[str, object]:
    if callable(value) or isinstance(value, Server | Enum):
        return {}
    if is_dataclass(value):
        return {field.name: getattr(value, field.name, None) for field in fields(value)}
    return getattr(value, "__dict__", {})


class _StableRepr(reprlib.Repr):
    """Shortens long values, and shows no memory address, so that a story is the same in each run."""

    def __init__(self) -> None:
        super().__init__()
        self.maxlevel = 3
        self.maxdict = 6

    def repr_instance(self, value: Any, level: int) -> str:
        if value is None or isinstance(value, int | float | Enum):
            return str(value)
        for container in (dict, list, set, tuple):
            if isinstance(value, container):
                return self.repr1(container(value), level)
        parts = (f"{name}={self.repr1(part, level - 1)}" for name, part in _fields(value).items())
        return f"{type(value).__name__}({', '.join(parts) if level > 0 else '...'})"


show_value: Final = _StableRepr().repr
