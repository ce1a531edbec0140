"""Converts the whole memory of a member to plain JSON. It needs no list of classes or fields, so it can't leave any
out."""

import dataclasses
from collections import deque
from collections.abc import Callable
from enum import Enum
from functools import cache
from math import isfinite
from random import Random
from typing import Any

from raftkv.core.raft.configuration import describe_configuration
from raftkv.core.raft.messages import Envelope
from raftkv.core.raft.types import Config, Configuration, Entry
from raftkv.core.replica.replica import Replica
from raftkv.core.state.record import value_of
from raftkv.core.storage import Storage
from tests.harness.simulation.calls import describe, describe_entry


def algorithm(replica: Replica) -> dict[str, Any]:
    """All that `Raft` has in its memory."""
    raft = replica.raft
    log = {**plain(raft.log), "previous": plain(raft.log.previous), "durable_index": raft.log.durable_index}
    return {**plain(raft), "log": log} | {
        "observed": None,
        "incarnation": raft.incarnation.hex(),
        "role": plain(raft.role),
    }


def state_machine(replica: Replica) -> dict[str, Any]:
    """The keys, sessions and indexes of the state machine."""
    machine = replica.machine
    return {
        "applied_index": machine.applied_index,
        "revision": machine.revision,
        "keys": {_text(key): _text(value_of(record)) for key, record in sorted(machine.copy_records().items())},
        "sessions": {str(id >> 16): plain(session) for id, session in machine._sessions.items()},
    }


def plain(value: Any) -> Any:
    """Any value as JSON. An object becomes a dictionary of its attributes, and begins with the name of its class."""
    return _converter(type(value))(value)


@cache
def _converter(kind: type) -> Callable[[Any], Any]:
    """How to convert values of this class."""
    if kind in (bool, int, str, type(None)):
        return lambda value: value
    if kind in _CONVERTERS:
        return _CONVERTERS[kind]
    if issubclass(kind, Enum):
        return lambda value: value.name
    if issubclass(kind, Envelope):
        return describe
    if issubclass(kind, dict):
        return lambda value: {_key(key): plain(item) for key, item in value.items()}
    if hasattr(kind, "_fields"):
        return lambda value: {name: plain(getattr(value, name)) for name in kind._fields}
    if issubclass(kind, set | frozenset):
        return lambda value: sorted(map(plain, value))
    if issubclass(kind, list | tuple | deque):
        return lambda value: [plain(item) for item in value]
    return _attributes


def _attributes(value: Any) -> dict[str, Any]:
    kind = type(value)
    found = {name: getattr(value, name) for name in _slots(kind)} | getattr(value, "__dict__", {})
    shown = {name: plain(item) for name, item in found.items() if not _is_hidden(item)}
    return {"class": kind.__name__, **shown}


def _is_hidden(value: Any) -> bool:
    """Whether it is no state, or shown by itself."""
    return isinstance(value, Random | Config | Storage) or callable(value)


@cache
def _slots(kind: type) -> tuple[str, ...]:
    if dataclasses.is_dataclass(kind):
        return tuple(field.name for field in dataclasses.fields(kind))
    return tuple(name for base in kind.__mro__ for name in getattr(base, "__slots__", ()))


def _key(key: Any) -> str:
    return "/".join(map(str, key)) if isinstance(key, tuple) else str(key)


def _text(value: bytes) -> str:
    """Texts as they are, other bytes as hexadecimal digits."""
    text = value.decode("utf-8", "replace")
    return text if text.isprintable() and "\ufffd" not in text else value.hex()


_CONVERTERS: dict[type, Callable[[Any], Any]] = {
    float: lambda value: round(value, 6) if isfinite(value) else str(value),
    bytes: _text,
    range: lambda value: f"{value.start}..{value.stop - 1}" if value else "",
    Entry: describe_entry,
    Configuration: describe_configuration,
}
