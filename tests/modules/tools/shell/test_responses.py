"""A terminal never gets stored control characters, and a program always does."""

import io
import json
from contextlib import redirect_stderr

import pytest

from raftkv import ClusterMember, NotApplied
from raftkv.tools.shell.responses import JsonLines, JsonPrinter, LockHolder, Results, TextPrinter, notify

STORED = "\x1b]0;title\x07 \x9b2J \x7f over\rwritten".encode() + b" \x9b"
SHOWN = rb"\x1b]0;title\x07 \xc2\x9b2J \x7f over\rwritten \x9b"


class Output(io.TextIOWrapper):
    def __init__(self, is_terminal):
        super().__init__(io.BytesIO(), encoding="utf-8", errors="surrogateescape", newline="")
        self.isatty = lambda: is_terminal


def printed(value, is_terminal, printer=TextPrinter):
    out = Output(is_terminal)
    printer(out).value(value)
    return out.buffer.getvalue()


@pytest.mark.parametrize("value", [STORED, [STORED], LockHolder(STORED, 1), Results(True, [STORED], 1)], ids=type)
def test_control_characters_are_escaped_only_for_a_terminal(value):
    assert printed(value, is_terminal=True).endswith(SHOWN + b"\n")
    assert printed(value, is_terminal=False).endswith(STORED + b"\n")


def test_line_breaks_tabs_and_other_text_stay():
    value = "two\nlines\r\n\tC:\\größe 🙂".encode()
    assert printed(value, is_terminal=True) == value + b"\n"


def test_errors_notices_and_tables_are_escaped_too():
    out = Output(is_terminal=True)
    TextPrinter(out).error(NotApplied("a\x1b[2J", "NOT_FOUND"))
    TextPrinter(out).value([ClusterMember(1, "b\x1b[2J", False, False)])
    with redirect_stderr(out):
        notify("c\x1b[2J")
    assert out.buffer.getvalue().count(rb"\x1b[2J") == 3


@pytest.mark.parametrize("printer", [TextPrinter, JsonPrinter])
def test_exported_line_stays_valid_json(printer):
    fields = {"key": "k", "value": "\x9b2J\x7f ö"}
    line = JsonLines(json.dumps(fields, ensure_ascii=False).encode())
    shown = printed(line, True, printer).decode()
    assert shown.strip().isprintable()
    assert json.loads(shown) == fields
    assert printed(line, False, printer) == line + b"\n"
