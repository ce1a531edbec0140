"""Quotes a prefix for a refusal.

A refusal's text is part of the result that a session stores, so every release has to write the same one. That is why
this does not use `key_ranges.quoted`, which may change.
"""

from typing import Final

_SHOWN_BYTES: Final = 80


def quoted(name: bytes) -> str:
    try:
        text = repr(name[:_SHOWN_BYTES].decode())
    except UnicodeDecodeError:
        text = repr(name[:_SHOWN_BYTES])[1:]
    return text.replace(" ", "\\x20") + "..." * (len(name) > _SHOWN_BYTES)
