"""Encodes the writes of `set_many` and other bulk calls, and builds their errors. pipeline/bulk.py sends the writes."""

from collections.abc import Hashable, Iterable, Mapping, Sequence
from typing import Any, Final, NamedTuple, NoReturn

from raftkv.client.arguments import Seconds, as_bytes, checked_ttl
from raftkv.client.errors import NOT_DONE, Error, NotApplied, OutcomeUnknown, WrongType, WrongValue, restated
from raftkv.client.pipeline.bulk import Write
from raftkv.common.protocol import signatures as ops
from raftkv.common.protocol.key_ranges import quoted_with_ending
from raftkv.common.protocol.operations import Code, encode_arguments

_NONE_STORED: Final = "no key was stored"


class EncodedItems(NamedTuple):
    keys: list[str | bytes]
    """The key of each write, as the program has given it."""
    writes: list[Write]


def set_write(key: bytes, value: bytes, ttl: int | None = None, if_absent: bool = False) -> Write:
    """Return the operation of `set`, or of `set_if_absent`."""
    if ttl is None:
        return Code.SET_IF_ABSENT if if_absent else Code.SET, key, value, b""
    return encode_arguments((ops.SetIfAbsentWithTtl if if_absent else ops.SetWithTtl)(key, value, ttl))


def delete_writes(keys: Iterable[bytes]) -> list[Write]:
    """Return the operation of `delete` for each key."""
    return [(Code.DELETE, key, b"", b"") for key in keys]


def raise_worst(outcomes: Iterable[object]) -> None:
    """Raise the first `OutcomeUnknown` among the outcomes of a bulk write, or else the first error, if there is one."""
    if errors := [each for each in outcomes if isinstance(each, Error)]:
        raise max(errors, key=lambda each: isinstance(each, OutcomeUnknown))


def encode_items(items: Mapping[Any, Any] | Iterable[tuple[Any, Any]], ttl: Seconds | None) -> EncodedItems:
    """Check all arguments, and return one write for each distinct key, with its last value."""
    pairs = items.items() if isinstance(items, Mapping) else [*_checked_pairs(items)]
    try:
        code, _, _, expected = set_write(b"", b"", None if ttl is None else checked_ttl(ttl))
    except NotApplied as cause:
        failure = restated(cause, type(cause), _NONE_STORED)
        failure.refused = {given: cause for given, _ in pairs}
        raise failure from None
    keys: dict[bytes, str | bytes] = {}
    writes: dict[bytes, Write] = {}
    invalid: dict[Any, NotApplied] = {}
    for given, value in pairs:
        try:
            key = as_bytes("key", given)
            writes[key] = code, key, as_bytes("value", value), expected
            keys[key] = given
        except NotApplied as error:
            invalid[given] = error.with_traceback(None)
    if invalid:
        refuse_all((given for given, _ in pairs), invalid)
    return EncodedItems([*keys.values()], [*writes.values()])


def refuse_all(keys: Iterable[Any], invalid: Mapping[Any, NotApplied]) -> NoReturn:
    """Raise the error of a call that has sent nothing, because the items in `invalid` cannot be encoded.

    Its `refused` has the valid keys too. A program that retries only those in `refused` would otherwise lose them.
    """
    key, cause = next(iter(invalid.items()))
    error = restated(cause, type(cause), f"{_first_key(key)}; {_NONE_STORED}")
    not_sent = NotApplied(f"another item is invalid; {NOT_DONE}", "ABORTED")
    error.refused = {each: invalid.get(each, not_sent) for each in keys}
    raise error from cause.__cause__


def _first_key(key: object) -> str:
    name = key if isinstance(key, bytes) else str(key).encode(errors="backslashreplace")
    return f"the first such key is {quoted_with_ending(name)}"


def _checked_pairs(items: object) -> Iterable[Sequence[Any]]:
    problem = "set_many takes a dict, or a list of (key, value) pairs"
    if isinstance(items, str | bytes) or not isinstance(items, Iterable):
        raise WrongType(f"{problem}, not {type(items).__name__}; {NOT_DONE}")
    for pair in items:
        if not (isinstance(pair, tuple | list) and len(pair) == 2):
            raise WrongType(f"{problem}, but an item is no such pair; {NOT_DONE}")
        if not isinstance(pair[0], str | bytes | Hashable):  # it could not be a key of `refused`
            raise WrongType(f"key must be str or bytes, not {type(pair[0]).__name__}; {NOT_DONE}")
        yield pair


def raise_failures(keys: Sequence[str | bytes], outcomes: Sequence[Error | None]) -> None:
    """Raise one error for all keys whose writes have failed. It is a `NotApplied` only if no key was stored."""
    if not any(outcomes):
        return
    refused = {key: each for key, each in zip(keys, outcomes, strict=True) if isinstance(each, NotApplied)}
    unknown = {key: each for key, each in zip(keys, outcomes, strict=True) if isinstance(each, OutcomeUnknown)}
    first, cause = next(iter((unknown or refused).items()))
    culprit = f"{_first_key(first)}; " if isinstance(cause, WrongValue) else ""
    if len(refused) == len(keys):
        error = restated(cause, type(cause), culprit + _NONE_STORED)
    else:
        stored = len(keys) - len(refused) - len(unknown)
        counts = f"keys stored: {stored}, not stored: {len(refused)}, unknown: {len(unknown)}"
        error = restated(cause, OutcomeUnknown, f"{culprit}{counts} (see the error's `refused` and `unknown`)")
    error.refused = refused
    error.unknown = unknown
    raise error
