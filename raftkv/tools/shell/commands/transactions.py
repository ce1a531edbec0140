"""The command TXN.

    TXN IF anna = 100 AND ben EXISTS THEN SET anna 90 AND SET ben 10 ELSE GET anna

The position of a word decides whether it is a keyword, so keys and values may be called IF or AND.
"""

__lazy_modules__ = ["raftkv.client.keys.entries", "raftkv.client.keys.transactions"]

from collections import deque
from collections.abc import Callable
from typing import Final

from raftkv.client.client import Client
from raftkv.client.keys.entries import Entry
from raftkv.client.keys.transactions import Absent, Condition, Delete, Equals, Exists, Get, Operation, Put, Unchanged
from raftkv.tools.console.words import UsageError, shown, to_text
from raftkv.tools.shell.commands.options import number
from raftkv.tools.shell.responses import Results

Words = deque[bytes]

CONDITIONS: Final = "key = value, key EXISTS, key ABSENT or key REVISION number"
OPERATIONS: Final = "SET key value, DEL key or GET key"


def transact(client: Client, *words: bytes) -> Results:
    rest = deque(words)
    when = list[Condition]()
    if _takes(rest, b"IF"):
        when = _list_of(_condition, CONDITIONS, rest)
        if not _takes(rest, b"THEN"):
            raise _expected("AND or THEN", rest)
    then = _list_of(_operation, OPERATIONS, rest)
    otherwise = list[Operation]()
    if when and _takes(rest, b"ELSE"):
        otherwise = _list_of(_operation, OPERATIONS, rest)
    if rest:
        raise _expected("AND or ELSE" if when and not otherwise else "AND", rest)
    outcome = client.transaction(when, then, otherwise)
    values = [entries[0].value if entries else None for entries in outcome.reads]
    return Results(outcome.succeeded, values, outcome.revision)


def _takes(rest: Words, keyword: bytes) -> bool:
    """Remove the keyword if it is the next word. Returns whether it was."""
    is_next = bool(rest) and rest[0].upper() == keyword
    if is_next:
        rest.popleft()
    return is_next


def _list_of[T](read: Callable[[Words], T | None], kinds: str, rest: Words) -> list[T]:
    """Parse a list whose items are separated by AND."""
    parts = list[T]()
    while True:
        begin = Words(rest)
        try:
            part = read(rest)
        except IndexError:  # there are no more words
            part = None
        if part is None:
            raise _expected(kinds, begin)
        parts.append(part)
        if not _takes(rest, b"AND"):
            return parts


def _expected(what: str, rest: Words) -> UsageError:
    if not rest:
        return UsageError(f"TXN: expected {what} at the end")
    hint = "; a word with blanks in it needs quotes" if what.startswith("AND") else ""
    return UsageError(f"TXN: expected {what}, not {shown(to_text(b' '.join(rest)))}{hint}")


def _condition(rest: Words) -> Condition | None:
    key = rest.popleft()
    kind = rest.popleft().upper()
    if kind == b"=":
        return Equals(key, rest.popleft())
    if kind == b"REVISION":
        try:
            return Unchanged(Entry(key, b"", number(to_text(rest.popleft())), 0, 0, 0))
        except ValueError as error:
            raise UsageError(f"TXN: {error}") from None
    return Exists(key) if kind == b"EXISTS" else Absent(key) if kind == b"ABSENT" else None


def _operation(rest: Words) -> Operation | None:
    name = rest.popleft().upper()
    key = rest.popleft()
    if name in (b"SET", b"PUT"):
        return Put(key, rest.popleft())
    return Delete(key) if name == b"DEL" else Get(key) if name == b"GET" else None
