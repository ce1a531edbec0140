#!/usr/bin/env python3
"""Updates config.ini from the settings' declarations, and writes the tables in docs/operating/settings.md from it.

In config.ini it writes each default and each range, and adds new settings. The explanations there are written by hand.
With --check it writes nothing, and exits with 1 if a file is out of date.
"""

import dataclasses
import re
import sys
import textwrap
from collections.abc import Mapping
from typing import Any

from internal.generated_files import ROOT, as_markdown, update, with_generated_end

from raftkv.server.config import fields
from raftkv.server.config.node_config import FIELDS

WIDTH = 120
EXAMPLE = "LEASE_DURATION"
"""The only key that config.ini sets. The others are comments, so that a copy follows the defaults of later releases."""


def with_declarations(ini: str, declared: Mapping[str, dataclasses.Field[Any]]) -> str:
    """Return the text of config.ini with the declared defaults and ranges. A new setting follows its predecessor."""
    if unknown := [key for key in re.findall(r"(?m)^(?:# )?(\w+) =.*\n(?!.)", ini) if key.lower() not in declared]:
        sys.exit(f"NodeConfig does not declare {unknown[0]}: remove it from config.ini")
    paragraphs = ini.strip().split("\n\n")
    position = paragraphs.index("[DEFAULT]") + 1  # the first heading
    for name, field in declared.items():
        key = name.upper()
        if found := [at for at, text in enumerate(paragraphs) if re.search(rf"(?m)^(# )?{key} =.*\Z", text)]:
            position = found[0]
        else:
            position += 1
            paragraphs.insert(position, "")
        comment = paragraphs[position].rpartition("\n")[0] or first_comment(field)
        setting = f"{'' if key == EXAMPLE else '# '}{key} = {fields.show_plain(field.default)}"
        paragraphs[position] = f"{with_range(comment, field)}\n{setting}".rstrip()
    return "\n\n".join(paragraphs) + "\n"


def first_comment(field: dataclasses.Field[Any]) -> str:
    """Explain a new setting by the few words of its declaration."""
    words, unit = field.metadata["words"], field.metadata["unit"]
    text = words[0].upper() + words[1:] + (f", in {unit}." if unit not in words else ".")
    if field.metadata["kind"] in ("switch", "choice"):
        text = f"{fields.expected(field)}. {text}"
    return textwrap.fill(text, WIDTH, initial_indent="# ", subsequent_indent="# ")


def with_range(comment: str, field: dataclasses.Field[Any]) -> str:
    """End the comment of a number with its declared range."""
    comment = re.sub(r"(\n#)? Range: .*? to .*?\.(?!\d)", "", comment)
    if field.metadata["kind"] != "number":
        return comment
    sentence = f" Range: {fields.show_range(field)}."
    return comment + ("\n#" if len(comment.rpartition("\n")[2] + sentence) > WIDTH else "") + sentence


def tables(ini: str) -> str:
    """Make a table of each section of config.ini. A paragraph there is a heading, or a key with its comment."""
    lines = []
    for paragraph in ini.partition("[DEFAULT]")[2].strip().split("\n\n"):
        if heading := re.match(r"# -+ (.*?) -+$", paragraph, re.MULTILINE):
            lines += ["", f"### {heading[1]}", ""]
            if introduction := prose(paragraph[heading.end() :]):
                lines += [introduction, ""]
            lines += ["| setting | default | meaning |", "|---|---|---|"]
        else:
            comment, _, setting = paragraph.rpartition("\n")
            key, _, default = (part.strip() for part in setting.removeprefix("# ").partition("="))
            default = size(int(default)) if key.endswith("_BYTES") else default
            is_own = FIELDS[key.lower()].metadata["comparison"] is fields.Comparison.NONE
            lines.append(f"| `{key}` | {default} | {prose(comment)}{' *Per member.*' * is_own} |")
    return "\n".join(lines) + "\n"


def size(count: int) -> str:
    for unit, factor in (("GiB", 2**30), ("MiB", 2**20), ("KiB", 2**10)):
        if count and count % factor == 0:
            return f"{count // factor} {unit}"
    return str(count)


def prose(comment: str) -> str:
    return as_markdown(" ".join(line.removeprefix("# ") for line in comment.splitlines()))


def main() -> None:
    file, page = ROOT / "config.ini", ROOT / "docs/operating/settings.md"
    ini = with_declarations(file.read_text(encoding="utf-8"), FIELDS)
    update({file: ini, page: with_generated_end(page, tables(ini))}, __doc__)


if __name__ == "__main__":
    main()
