"""Writes or checks the files that a script generates from declarations in the source."""

import argparse
import html
import re
import sys
from collections.abc import Mapping
from pathlib import Path

ROOT = Path(__file__).resolve().parents[2]
_MARK = "<!-- The rest of this page is written by "


def as_markdown(text: str) -> str:
    """Escape a plain text, and format the settings, metrics, options and URLs in it as code."""
    code = r"`[^`]*`|\b[A-Z]+_[A-Z_0-9]+|\b[a-z]+_[a-z_]+|--[a-z][a-z=-]+|[\w-]*\*|\w+://(?:[\w.:]*\w)?"
    return re.sub(code, lambda found: f"`{found[0].strip('`')}`", html.escape(text, quote=False)).strip()


def with_generated_end(page: Path, end: str) -> str:
    """Return the page's text, with `end` in place of everything below the line that names its generator."""
    text = page.read_text(encoding="utf-8")
    return text[: text.index("\n", text.index(_MARK)) + 1] + end


def update(files: Mapping[Path, str], description: str) -> None:
    """Write each file's text. With --check on the command line, exit with 1 instead if a file has another text."""
    parser = argparse.ArgumentParser(description=description)
    parser.add_argument("--check", action="store_true")
    only_checks = parser.parse_args().check
    for path, text in files.items():
        if path.read_text(encoding="utf-8") != text:
            if only_checks:
                sys.exit(f"{path.relative_to(ROOT)} is out of date: run scripts/{Path(sys.argv[0]).name}")
            path.write_text(text, encoding="utf-8")
