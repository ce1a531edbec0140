r"""Splits a line into words.

Blanks separate words. Quotes are special only if they enclose a whole word, so they stay in `{"port":80}` and `it's`.
But a word that has only an opening quote, such as `'tis`, is an error. In double quotes `\"` is a quote and `\\` a
backslash; elsewhere a backslash is an ordinary character, as in `C:\tmp`. Several quoted strings without a blank
between them are one word, because `shlex.quote` writes words with apostrophes like this.

A byte that is not UTF-8 becomes a surrogate in a `str` (PEP 383), and `to_bytes` restores it.
"""

import re
from typing import Final

from raftkv.client.errors import NotApplied

BLANKS: Final = " \t\r\n"
QUOTES: Final = ("'", '"')
_WORD: Final = re.compile(r"[^ \t\r\n]+")
_QUOTATION: Final = re.compile(r"""'([^']*)'|"([^"\\]*(?:\\.[^"\\]*)*)\"""", re.DOTALL)


class UsageError(NotApplied, ValueError):
    """The line is not a valid command. Nothing has been sent."""

    def __init__(self, message: str) -> None:
        consequence = " (nothing was done)" if message.endswith("?") else "; nothing was done"
        super().__init__(message + consequence, "INVALID_ARGUMENT")


def first_word(text: str) -> tuple[str | None, str]:
    """Return the first word, or None, and the text after it. Raises ValueError if a closing quote is missing, or if
    other text follows the closing quote of a string with blanks, as in `"a b"c`."""
    word, end = _next_word(text, 0)
    return word, text[end:]


def _next_word(text: str, position: int) -> tuple[str | None, int]:
    """Return the first word from this position on, or None, and where it ends."""
    plain = _WORD.search(text, position)
    if plain is None:
        return None, len(text)
    start = end = plain.start()
    if text.startswith(QUOTES, start):
        parts = []
        while quotation := _QUOTATION.match(text, end):
            in_single, in_double = quotation.groups()
            parts.append(re.sub(r'\\(["\\])', r"\1", in_double) if in_single is None else in_single)
            end = quotation.end()
        if parts and text[end : end + 1] in ("", *BLANKS):
            return "".join(parts), end
        if not start < end < plain.end():
            if text[start] == '"' and '\\"' in text[start:]:
                raise ValueError(
                    r"no closing quote at the end of a word: in double quotes \" is a quote and \\ a backslash, but "
                    "not in single quotes"
                )
            raise ValueError('no closing quote at the end of a word: enclose the whole word in quotes, as in "a b"')
    return plain[0], plain.end()


def split(text: str) -> list[str]:
    """Return all words. Raises ValueError like `first_word`."""
    words = []
    word, end = _next_word(text, 0)
    while word is not None:
        words.append(word)
        word, end = _next_word(text, end)
    return words


def quoted(word: str) -> str:
    """Put any word in quotes, so that `split` returns it unchanged."""
    return "'" + word.replace("'", "'\"'\"'") + "'"


def needs_quotes(word: str) -> bool:
    try:
        return split(word) != [word]
    except ValueError:
        return True


def to_bytes(word: str) -> bytes:
    return word.encode("utf-8", "surrogateescape")


def to_text(data: bytes) -> str:
    return data.decode("utf-8", "surrogateescape")


def printable(data: bytes) -> str:
    """Decode UTF-8. Backslashes and unprintable characters are escaped."""
    text = to_text(data)
    if text.isprintable() and "\\" not in text:
        return text
    return "".join(c if c.isprintable() and c != "\\" else repr(to_bytes(c))[2:-1] for c in text)


def shown(word: str) -> str:
    """Shorten and escape a word for a message, so that any terminal can show it."""
    return repr(to_bytes(word)[:40].decode(errors="backslashreplace"))
