"""Encodes the arguments of `set_many`, and builds its error. pipeline/bulk.py sends its writes."""

from collections.abc import Iterable, Mapping, Sequence
from typing import Any, NamedTuple

from raftkv.client.arguments import Seconds, as_bytes, checked_ttl
from raftkv.client.errors import NOT_DONE, Error, NotApplied, OutcomeUnknown, WrongType, restated
from raftkv.client.pipeline.bulk import Write
from raftkv.common.protocol import signatures as ops
from raftkv.common.protocol.operations import Code, encode_arguments


class EncodedItems(NamedTuple):
    keys: list[str | bytes]
    """The key of each write, as the program has given it."""
    writes: list[Write]


def set_write(key: bytes, value: bytes, ttl: int | None = None, if_absent: bool = False) -> Write:
    """Return the operation of `set`, or of `set_if_absent`."""
    if ttl is None:
        return Code.SET_IF_ABSENT if if_absent else Code.SET, key, value, b""
    return encode_arguments((ops.SetIfAbsentWithTtl if if_absent else ops.SetWithTtl)(key, value, ttl))


def encode_items(items: Mapping[Any, Any] | Iterable[tuple[Any, Any]], ttl: Seconds | None) -> EncodedItems:
    """Check all arguments, and return one write for each distinct key, with its last value."""
    code, _, _, expected = set_write(b"", b"", None if ttl is None else checked_ttl(ttl))
    keys: dict[bytes, str | bytes] = {}
    writes: dict[bytes, Write] = {}
    for given, value in items.items() if isinstance(items, Mapping) else _checked_pairs(items):
        key = as_bytes("key", given)
        keys[key] = given
        writes[key] = code, key, as_bytes("value", value), expected
    return EncodedItems([*keys.values()], [*writes.values()])


def _checked_pairs(items: object) -> Iterable[Sequence[Any]]:
    problem = "set_many takes a dict, or a list of (key, value) pairs"
    if isinstance(items, str | bytes) or not isinstance(items, Iterable):
        raise WrongType(f"{problem}, not {type(items).__name__}; {NOT_DONE}")
    for pair in items:
        if not (isinstance(pair, tuple | list) and len(pair) == 2):
            raise WrongType(f"{problem}, but an item is no such pair; {NOT_DONE}")
        yield pair


def raise_failures(keys: Sequence[str | bytes], outcomes: Sequence[Error | None]) -> None:
    """Raise one error for all keys whose writes have failed. It is a `NotApplied` only if no key was stored."""
    if not any(outcomes):
        return
    refused = {key: each for key, each in zip(keys, outcomes, strict=True) if isinstance(each, NotApplied)}
    unknown = {key: each for key, each in zip(keys, outcomes, strict=True) if isinstance(each, OutcomeUnknown)}
    cause: Error = next(iter((unknown or refused).values()))
    if len(refused) == len(keys):
        error = restated(cause, type(cause), "no key was stored")
    else:
        stored = len(keys) - len(refused) - len(unknown)
        counts = f"keys stored: {stored}, not stored: {len(refused)}, unknown: {len(unknown)}"
        error = restated(cause, OutcomeUnknown, f"{counts} (see the error's `refused` and `unknown`)")
    error.refused = refused
    error.unknown = unknown
    raise error
