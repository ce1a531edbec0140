#!/usr/bin/env python3
"""Writes the command reference, docs/programming/commands.md, from the help of the interactive client.

With --check it writes nothing, and exits with 1 if the page is out of date.
"""

import html
import re
import textwrap

from internal.generated_files import ROOT, update, with_generated_end

from raftkv.tools.shell.command_table import Command, commands_by_task
from raftkv.tools.shell.help_texts import EXAMPLE, Table, is_example
from raftkv.tools.subcommands import TOOLS

WIDTH = 120
CODE = re.compile(r"(`[^`]*`|\b[A-Z]+_[A-Z_]+|\b[a-z]+_[a-z0-9_]+|--[a-z][a-z-]+)")
"""Quoted text, variables, fields and options."""


def prose(text: str) -> str:
    """Format a text of the help as Markdown."""
    parts = enumerate(CODE.split(text))
    return "".join(f"`{part.strip('`')}`" if index % 2 else html.escape(part, quote=False) for index, part in parts)


def paragraph(text: str) -> str:
    if is_example(text):
        return f"Example:\n\n```text\n{text.removeprefix(EXAMPLE)}\n```"
    return textwrap.fill(prose(text), WIDTH, break_long_words=False, break_on_hyphens=False)


def term_list(table: Table) -> str:
    """Not a Markdown table, since a term may contain `|`."""
    return "\n".join(f"* `{term}`: {prose(meaning)}." for term, meaning in table.items())


def section(command: Command) -> list[str]:
    summary = f"{command.does[0].upper()}{command.does[1:]}."
    parts = [f"### {command.name}", f"```text\n{command.usage}\n```", paragraph(summary)]
    return parts + [paragraph(part) if isinstance(part, str) else term_list(part) for part in command.details]


def reference() -> str:
    parts = []
    for task, commands in commands_by_task().items():
        parts.append(f"## {task.capitalize()}")
        for command in commands:
            for each in command.actions.values() or [command]:
                parts += section(each)
    parts += [
        "## Servers and tools",
        "These run in your shell, not at the prompt. `raftkv help NAME` shows the options of each.",
        term_list({f"raftkv {tool.usage}": tool.does for tool in TOOLS.values()}),
    ]
    return "\n" + "\n\n".join(parts) + "\n"


def main() -> None:
    page = ROOT / "docs/programming/commands.md"
    update({page: with_generated_end(page, reference())}, __doc__)


if __name__ == "__main__":
    main()
