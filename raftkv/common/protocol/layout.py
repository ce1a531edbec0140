"""The types of an operation's arguments, and their places in the three fields that the log has for them.

The arguments come in this order, and each part is optional: a `Key`, a `Value` or `OtherKey`, numbers, and a `Tail` or
`Expected`. The third field of the log holds the numbers, each an i64, and then the last argument.
"""

import re
import struct
from collections.abc import Callable
from typing import Annotated, Any, get_type_hints

Key = Annotated[bytes, "key"]
"""A key, or the name of a lock or a queue."""
Value = Annotated[bytes, "value"]
"""A value, which MAX_VALUE_BYTES limits."""
OtherKey = Annotated[bytes, "other"]
"""A second key, in place of the value. The leader checks it against MAX_KEY_BYTES, which the state machine could not
do."""
Number = Annotated[int, "number"]
Seconds = Annotated[int, "seconds"]
"""A duration from 0 to MAX_TTL_S."""
LeaseId = Annotated[int, "lease"]
"""The id of a lease. The caller needs the right to write its keys."""
Tail = Annotated[bytes, "tail"]
"""A few bytes, such as an id."""
Expected = Annotated[bytes, "expected"]
"""A second value."""

_ORDER = re.compile("(key (value |other )?((number|seconds|lease) )*(tail |expected )?)?")


class Layout:
    """Encodes and decodes the arguments that a NamedTuple in signatures.py declares."""

    def __init__(self, signature: type[Any]) -> None:
        hints = get_type_hints(signature, include_extras=True)
        self.kinds: dict[str, str] = {name: hint.__metadata__[0] for name, hint in hints.items()}
        """The name of each argument -> the word in the definition of its type."""
        assert _ORDER.fullmatch("".join(f"{kind} " for kind in self.kinds.values())), f"wrong order in {signature}"
        self.numbers = self.names("number", "seconds", "lease")
        self.leases = self.names("lease")
        self._packed = struct.Struct(f"<{len(self.numbers)}q")
        self._has_value = bool(self.names("value", "other"))
        self._has_tail = bool(self.names("tail", "expected"))
        self.decode = self._decoder(signature)
        """Takes the three fields, and returns the arguments. Raises struct.error if numbers are missing."""

    def names(self, *kinds: str) -> list[str]:
        return [name for name, kind in self.kinds.items() if kind in kinds]

    def encode(self, arguments: tuple[Any, ...]) -> tuple[bytes, bytes, bytes]:
        first = 1 + self._has_value
        numbers = self._packed.pack(*arguments[first : first + len(self.numbers)])
        key, value = arguments[0] if arguments else b"", arguments[1] if self._has_value else b""
        return key, value, numbers + arguments[-1] if self._has_tail else numbers

    def _decoder(self, signature: type[Any]) -> Callable[[bytes, bytes, bytes], Any]:
        """Return the function for `decode`. It bypasses the NamedTuple's constructor, which would take twice as long:
        every member decodes every write."""
        new = tuple.__new__
        unpack = self._packed.unpack_from
        size = self._packed.size
        count = len(self.kinds)
        if not size and (self._has_value or not self._has_tail):
            return lambda *fields: new(signature, fields[:count])
        if self._has_value:
            return lambda key, value, rest: new(signature, (key, value, *unpack(rest), rest[size:])[:count])
        return lambda key, _, rest: new(signature, (key, *unpack(rest), rest[size:])[:count])
