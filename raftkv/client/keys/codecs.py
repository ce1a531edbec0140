"""Converts between a program's values and the bytes in the store."""

import json
from collections.abc import Callable
from typing import Any, Final, Literal

from raftkv.client.arguments import as_bytes
from raftkv.client.errors import WrongType, WrongValue, not_done

type Functions[V] = tuple[Callable[[V], str | bytes], Callable[[bytes], V]]
"""A function that encodes a value, and one that decodes it."""
type Choice = Literal["json", "text"] | Functions[Any]

_NAMED: Final[dict[str, Functions[Any]]] = {
    "text": (str.encode, bytes.decode),
    "json": (json.JSONEncoder(ensure_ascii=False, allow_nan=False, separators=(",", ":")).encode, json.loads),
}
"""The codecs that can be chosen by name. There is none for pickle: with it, every client that may write a key could run
code in all readers."""
_FOR_OTHER_VALUES: Final = "; for values that JSON lacks, pass codec=(encode, decode)"


class Codec[V]:
    def __init__(self, choice: Choice) -> None:
        functions: Any = choice
        if isinstance(choice, str) and choice in _NAMED:
            functions = _NAMED[choice]
        elif not (isinstance(functions, (tuple, list)) and len(functions) == 2 and all(map(callable, functions))):
            raise WrongValue(f'codec must be "json", "text" or a pair of functions (encode, decode), not {choice!r}')
        self._encode: Callable[[V], str | bytes] = functions[0]
        self._decode: Callable[[bytes], V] = functions[1]

    def encode(self, value: V) -> bytes:
        try:
            data = self._encode(value)
        except Exception as error:
            kind = WrongType if isinstance(error, TypeError) else WrongValue
            advice = _FOR_OTHER_VALUES if self._encode == _NAMED["json"][0] else ""
            raise not_done(kind, f"the value can't be encoded: {error}{advice}", "INVALID_ARGUMENT") from error
        return as_bytes("the result of encode", data)

    def decode(self, key: bytes, data: bytes) -> V:
        try:
            return self._decode(data)
        except Exception as error:  # also KeyError, which a mapping's caller would take for a missing key
            failure = WrongValue(f"the value of {key!r} can't be decoded: {error!r}", "FAILED_PRECONDITION")
            failure.value = data
            raise failure from error
