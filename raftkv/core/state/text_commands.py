"""Parses writes in the form of text, such as `SET key value`.

Simple clients send their writes in this form. The Raft log stores them as they were sent, or, while authentication is
on, as batches with the auth revision under which they were allowed (entries.py). New operations have no text form:
clients send them in batches.
"""

from typing import Final

from raftkv.common.protocol.operations import OPERATIONS, Code, Malformed, Operation

_USAGES: Final = {
    Code.SET: "SET key value",
    Code.DELETE: "DEL key",
    Code.SET_IF_ABSENT: "SETNX key value",
    Code.COMPARE_AND_SET: "CAS key expected new",
}
_CODES: Final = {OPERATIONS[code].name: code for code in _USAGES}


def is_text_write(request: str) -> bool:
    """Whether the request is a command that writes."""
    return request.split(" ", 1)[0].upper() in _CODES


def parse_text(request: str) -> Operation:
    """Parse `SET key value`, `DEL key`, `SETNX key value` or `CAS key expected new`.

    One space separates two words. The value of SET is the rest of the text, with all its spaces. Raises Malformed.
    """
    word, _, rest = request.partition(" ")
    code = _CODES.get(word.upper())
    if code is None:
        raise Malformed(f"unknown command {word[:20]!r}")
    words = rest.split(" ", 1 if code is Code.SET else 3)  # no command has a fourth word
    usage = _USAGES[code]
    if len(words) != usage.count(" ") or not is_word(words[0]):
        raise Malformed(f"expected {usage}")
    try:
        key, *values = (w.encode() for w in words)
    except UnicodeEncodeError:
        raise Malformed("a text that cannot be written as UTF-8") from None
    if code is Code.COMPARE_AND_SET:
        return Operation(code, key, value=values[1], expected=values[0])
    return Operation(code, key, value=b"".join(values))  # DEL has no value, the others have one


_WHITE_SPACE: Final = frozenset(
    "\t\n\v\f\r\x1c\x1d\x1e\x1f \x85\xa0\u1680\u2000\u2001\u2002\u2003\u2004\u2005\u2006\u2007\u2008\u2009\u200a"
    "\u2028\u2029\u202f\u205f\u3000"
)
"""All members must reject the same keys. So the characters are listed here: `str.isspace` depends on Python's
version."""


def is_word(text: str) -> bool:
    """Whether the text can be a key in a command: it is not empty and has no white space."""
    return bool(text) and _WHITE_SPACE.isdisjoint(text)
