"""Finds and escapes the characters with which a stored name could control a terminal, or forge a line of output."""

import re
from typing import Final

CONTROL: Final = re.compile(r"[\0-\x08\n-\x1f\x7f-\x9f\u2028\u2029]")
"""Characters that may end a line, or that a terminal may interpret. A tab does neither."""


def escape_controls(text: str) -> str:
    r"""Write each control character as its bytes are written in Python, such as `\x1b`. All other text stays."""
    return CONTROL.sub(lambda found: repr(found[0].encode())[2:-1], text)
