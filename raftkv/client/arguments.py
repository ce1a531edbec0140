"""Checks the arguments of the client library's methods. An invalid one raises an Error that is also a ValueError or a
TypeError."""

import inspect
import logging
import math
import os
import threading
from annotationlib import Format
from collections.abc import Callable, Iterable
from datetime import timedelta
from functools import cache, partial
from types import FunctionType
from typing import Any, Final

from raftkv.client.errors import NOT_DONE, WrongType, WrongValue
from raftkv.client.url import is_url, parse_url
from raftkv.common.protocol.addresses import AddressError, parse_members
from raftkv.common.protocol.key_ranges import prefix_range
from raftkv.common.protocol.operations import MAX_TTL_S

type Seconds = float | timedelta

DEFAULT_ADDRESS = "127.0.0.1:50051"
"""Where `raftkv serve` listens. Not Final: tests replace it."""
_SCHEMES: Final = ("http", "https")
_HINTS: Final = {"value": ": client.view(prefix) stores numbers, lists and dicts as JSON"}
TTL_S: Final = 10
"""The default time to live of a lease."""
NO_TIMEOUT_S: Final = min(1e9, threading.TIMEOUT_MAX / 2)
"""The timeout of a client with `timeout=None`."""
NO_END: Final = b"\0"
"""This `range_end` in a request of etcd's API means that the range has no end."""


def as_bytes(name: str, argument: str | bytes) -> bytes:
    if isinstance(argument, bytes):
        return argument
    if not isinstance(argument, str):
        raise WrongType(f"{name} must be str or bytes, not {type(argument).__name__}{_HINTS.get(name, '')}")
    try:
        return argument.encode()
    except UnicodeEncodeError as error:
        raise WrongValue(f"{name} can't be written as UTF-8: {error.reason}") from None


def checked_key(key: str | bytes) -> bytes:
    """Check the key of a read, a watch or a permission. The server checks the keys of writes."""
    if type(key) is str and key and key.isascii():
        return key.encode()
    checked = as_bytes("key", key)
    if not checked:
        raise WrongValue(f"a key must not be empty; {NOT_DONE}")
    return checked


def checked_name(name: str | bytes) -> bytes:
    if not name:
        raise WrongValue(f"a name must not be empty; {NOT_DONE}")
    return as_bytes("name", name)


def prefix_to_delete(prefix: str | bytes) -> bytes:
    """Check the prefix of a deletion. An empty one is most likely a mistake, such as a variable that is not set."""
    if not (checked := as_bytes("prefix", prefix)):
        raise WrongValue(f"an empty prefix would delete all keys: for that, call delete_prefix(all=True); {NOT_DONE}")
    return checked


def warn_if_pattern(prefix: str | bytes) -> None:
    """Warn if the prefix looks like a glob pattern.
    Call this only if the prefix has matched no key, or is unlikely to."""
    if b"*" in as_bytes("prefix", prefix):
        _explain_prefix()


@cache
def _explain_prefix() -> None:
    """Log the warning about patterns, but only once: a key may really contain an asterisk."""
    text = 'raftkv: this call takes a prefix, not a pattern: "user:" covers what "user:*" would match'
    logging.getLogger("raftkv.client").warning(text)


def check_type(name: str, argument: object, kind: type) -> None:
    if not isinstance(argument, kind) or isinstance(argument, bool):
        raise WrongType(f"{name} must be {kind.__name__}, not {type(argument).__name__}")


def check_function(name: str, argument: object) -> None:
    if not callable(argument):
        raise WrongType(f"{name} must be a function, not {type(argument).__name__}")


def _unbound(function: object) -> object:
    """Return the callable behind a partial or a bound method."""
    while isinstance(function, partial) or inspect.ismethod(function):
        function = function.func if isinstance(function, partial) else function.__func__
    return function


def code_flags(function: object) -> int:
    """Return the flags of the code that a call runs, such as `inspect.CO_GENERATOR`; 0 if that code is not known.
    Unlike `inspect`, this ignores a wrapper object that exposes the code of the function which it wraps.
    """
    inner = _unbound(function)
    return inner.__code__.co_flags if type(inner) is FunctionType else 0


def check_signature(function: Callable[..., object], count: int, requirement: str) -> None:
    """Raise WrongType if the function is sure to refuse a call with this number of positional arguments."""
    inner = _unbound(function)
    # A decorator may supply arguments, and yet show the signature or the code of the function that it wraps.
    is_wrapper = type(inner) is not FunctionType and (hasattr(inner, "__wrapped__") or hasattr(inner, "__code__"))
    if is_wrapper or hasattr(inner, "__signature__"):
        return
    try:
        signature = inspect.signature(function, follow_wrapped=False, annotation_format=Format.FORWARDREF)
    except TypeError, ValueError:  # many callables that are written in C have no signature
        return
    try:
        signature.bind(*[None] * count)
    except TypeError as error:
        raise WrongType(f"{requirement}: {error}") from None


def encoded_amount(amount: int) -> bytes:
    """Check the amount of an increment, and encode it."""
    check_type("amount", amount, int)
    if not -(1 << 63) <= amount < 1 << 63:
        raise WrongValue(f"amount must fit into 64 bits; {NOT_DONE}")
    return b"%d" % amount


def range_of_prefix(prefix: str | bytes) -> tuple[bytes, bytes]:
    """Return `key` and `range_end` of a request of etcd's API for all keys with this prefix."""
    return prefix_range(as_bytes("prefix", prefix))


def checked_range(key: str | bytes | None, end: str | bytes | None, prefix: str | bytes | None) -> tuple[bytes, bytes]:
    """Return `key` and `range_end` of a request of etcd's API. The range is one key, the keys from `key` up to but not
    including `end` (`NO_END`: all keys from `key` on), or the keys with a prefix."""
    if (key is None) == (prefix is None) or (prefix is not None and end is not None):
        raise WrongType("expected key, or key and end, or prefix=...")
    if prefix is not None:
        return range_of_prefix(prefix)
    assert key is not None
    start = checked_key(key)
    if end is None:
        return start, b""
    range_end = as_bytes("end", end)
    if range_end <= start and range_end != NO_END:
        raise WrongValue("end must sort after key")
    return start, range_end


def addresses_in_environment(variable: str = "RAFTKV_ADDRESSES") -> tuple[list[str], dict[str, Any]]:
    """Like `checked_addresses`, for a variable. If it is not set, both the addresses and the arguments are empty."""
    addresses = _split(os.environ.get(variable, ""))
    try:
        return checked_addresses(addresses) if addresses else ([], {})
    except WrongValue as error:
        raise WrongValue(f"{variable}: {error}") from None


def _split(addresses: str) -> list[str]:
    return [addresses] if is_url(addresses) else addresses.replace(",", " ").split()


def checked_addresses(addresses: str | Iterable[str]) -> tuple[list[str], dict[str, Any]]:
    """Return the addresses as `host:port`, and the arguments of the client that their URL or `https://` stands for."""
    if isinstance(addresses, str):
        addresses = _split(addresses)
    if not isinstance(addresses, Iterable):
        raise WrongType('addresses must be a str, as in "127.0.0.1:50051", or a list of them')
    addresses = list(addresses)
    checked: list[str] = []
    schemes = set[str]()
    for address in addresses:
        check_type("an address", address, str)
        if is_url(address) and len(addresses) == 1:
            return parse_url(address)
        if address.startswith(("'", '"')):  # `docker run --env-file`, for one, keeps the quotes around a value
            raise WrongValue("an address or a URL must not begin with a quotation mark: remove the quotes around it")
        is_of_redis = address.startswith(("redis://", "rediss://"))
        # The error does not quote the address, which may contain a password.
        if is_url(address) or is_of_redis or "@" in address:
            raise WrongValue("give a single URL that begins with raftkv://, as in raftkv://user:password@host:50051")
    for address in addresses:
        try:
            scheme, _, place = address.rpartition("://")
            checked += parse_members([place if scheme.lower() in _SCHEMES else address]).values()
            schemes.add(scheme.lower())
        except AddressError as error:
            raise WrongValue(str(error)) from None
    if not checked:
        raise WrongValue("no member's address is given")
    if "https" in schemes and len(schemes) > 1:
        raise WrongValue("https:// stands before some addresses only: write it before all, or none")
    return checked, {"tls": True} if "https" in schemes else {}


def as_seconds(name: str, time: Seconds) -> float:
    if type(time) is int:
        return time
    if isinstance(time, timedelta):
        return time.total_seconds()
    if not isinstance(time, int | float):
        raise WrongType(f"{name} must be a number of seconds, not {type(time).__name__}")
    return time


def checked_duration(name: str, time: Seconds) -> float:
    if isinstance(time, bool):
        raise WrongType(f"{name} must be a number of seconds, not bool")
    seconds = as_seconds(name, time)
    if not 0 < seconds < 1 << 63:
        raise WrongValue(f"{name} must be above 0 and below 2**63, not {seconds}")
    return seconds


def checked_storable(name: str, time: Seconds) -> float:
    """Check a duration that the cluster has to measure."""
    if as_seconds(name, time) > MAX_TTL_S:
        raise WrongValue(f"{name} must be at most {MAX_TTL_S} seconds, which is 285 years; {NOT_DONE}")
    return checked_duration(name, time)


def checked_ttl(ttl: Seconds, name: str = "ttl") -> int:
    """Check a time to live, and return it in whole seconds. It is rounded up: a lease may end late, but never early."""
    if type(ttl) is int and 0 < ttl <= MAX_TTL_S:
        return ttl
    return math.ceil(checked_storable(name, ttl))


def checked_wait(timeout: Seconds | None) -> float:
    """Check the longest time to wait for a lock. As for `threading.Lock`, -1 means for ever, and so does None."""
    if timeout is None or (type(timeout) is int and timeout == -1):
        return -1
    seconds = as_seconds("timeout", timeout)
    if not (seconds >= 0 or seconds == -1):
        raise WrongValue(f"timeout must be a number of seconds, or None to wait for ever, not {timeout}")
    return -1 if seconds == math.inf else seconds


def checked_timeout(timeout: Seconds | None) -> float:
    seconds = NO_TIMEOUT_S if timeout is None else as_seconds("timeout", timeout)
    if not (math.isfinite(seconds) and 0 < seconds <= threading.TIMEOUT_MAX):
        longest = f"{threading.TIMEOUT_MAX:.0f}"
        raise WrongValue(f"timeout must be a number of seconds above 0, and at most {longest}, not {timeout}")
    return float(seconds)


def checked_max_age(max_age: Seconds) -> float:
    seconds = as_seconds("max_age", max_age)
    if not seconds >= 3:
        raise WrongValue(f"max_age must be at least 3 seconds, since a mirror is confirmed every 2; not {max_age}")
    return seconds
