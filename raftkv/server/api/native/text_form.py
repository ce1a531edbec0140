"""Formats the responses to the requests that the RPC ServeClient accepts as text, such as `SET key value`.

The text has no quoting. It consists of a command and its arguments, with one space before each argument. The value of
`SET` is the unchanged rest of the text, with all its spaces.
"""

from collections.abc import Sequence
from typing import Final

from raftkv.common.protocol.errors import error_of
from raftkv.common.protocol.operations import NO_SPACE_TEXT, Code, Malformed, Operation, Result, Status
from raftkv.common.rpc import StatusCode
from raftkv.common.rpc.errors import RpcError, no_effect
from raftkv.core.state.text_commands import is_text_write, parse_text
from raftkv.server.services.admission.limits import invalid

RESERVED_WORD: Final = "LEADER"
"""`GET LEADER` reads no key, but asks who leads. The field `get` of a request can read the key of that name."""


def parse_write(text: str) -> Operation:
    """Parse the text of a write. Raises RpcError."""
    try:
        return parse_text(text)
    except Malformed as error:
        expected = "" if is_text_write(text) else ": expected SET, GET, DEL, SETNX, CAS or KEYS"
        raise invalid(f"{error}{expected}") from None


def show_result(operation: Operation, result: Result) -> str:
    """Format the result of a write. Raises RpcError if there was no space for it."""
    if result.status is Status.NO_SPACE:
        raise no_space(error_of(result.value, result.response).details) if result.value else no_space()
    if operation.code is Code.SET:
        return ""
    return "1" if result.status is Status.DONE else "0"


def show_value(key: str, value: bytes | None) -> str:
    """Format the value of a key. Raises RpcError if there is no such key, or if its value is not UTF-8."""
    if value is None:
        raise RpcError(StatusCode.NOT_FOUND, f"there is no key {key!r}")
    return _decode(value, "the value", "get")


def show_keys(keys: Sequence[bytes]) -> str:
    """One line for each key. Raises RpcError if a key is not UTF-8."""
    return "\n".join(_decode(key, "a key", "keys") for key in keys)


def no_space(reason: str = NO_SPACE_TEXT) -> RpcError:
    return no_effect(StatusCode.RESOURCE_EXHAUSTED, reason)


def _decode(data: bytes, what: str, field: str) -> str:
    try:
        return data.decode()
    except UnicodeDecodeError:
        details = f"{what} is not UTF-8 text: ask with the field `{field}`"
        raise RpcError(StatusCode.FAILED_PRECONDITION, details) from None
