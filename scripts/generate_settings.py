#!/usr/bin/env python3
"""Writes the tables of all settings in docs/operating/settings.md from config.ini.

With --check it writes nothing, and exits with 1 if the page is out of date.
"""

import argparse
import html
import re
import sys
from pathlib import Path

ROOT = Path(__file__).resolve().parent.parent
PAGE = ROOT / "docs/operating/settings.md"
MARK = "<!-- The rest of this page is written by scripts/generate_settings.py. -->\n"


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
            key, _, default = (part.strip() for part in setting.partition("="))
            lines.append(
                f"| `{key}` | {size(int(default)) if key.endswith('_BYTES') else default} | {prose(comment)} |"
            )
    return "\n".join(lines) + "\n"


def size(count: int) -> str:
    for unit, factor in (("GiB", 2**30), ("MiB", 2**20), ("KiB", 2**10)):
        if count and count % factor == 0:
            return f"{count // factor} {unit}"
    return str(count)


def prose(comment: str) -> str:
    text = html.escape(" ".join(line.removeprefix("# ") for line in comment.splitlines()), quote=False)
    code = r"`[^`]*`|\b[A-Z]+_[A-Z_0-9]+|--[a-z][a-z=-]+|\*|\w+://(?:[\w.:]*\w)?"
    return re.sub(code, lambda found: f"`{found[0].strip('`')}`", text).strip()


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--check", action="store_true")
    old = PAGE.read_text(encoding="utf-8")
    new = old[: old.index(MARK)] + MARK + tables((ROOT / "config.ini").read_text(encoding="utf-8"))
    if not parser.parse_args().check:
        PAGE.write_text(new, encoding="utf-8")
    elif new != old:
        sys.exit(f"{PAGE.relative_to(ROOT)} differs from config.ini: run scripts/generate_settings.py")


if __name__ == "__main__":
    main()
