#!/usr/bin/env python3
"""Rewrites the tables of flags in docs/coming-from-etcd.md from raftkv/cli/etcd/flags.py."""

from __future__ import annotations

import re
from pathlib import Path

from raftkv.cli.etcd.flags import SECTIONS, describe

PAGE = Path(__file__).resolve().parent.parent / "docs/coming-from-etcd.md"


def with_current_tables(page: str) -> str:
    for title, rows in SECTIONS.items():
        lines = [f"### {title}\n", "| flag | in raftkv |", "|---|---|"]
        for row in rows:
            names = ", ".join(f"`--{flag.partition('=')[0]}`" for flag in row.flags.split())
            lines.append(f"| {names} | {describe(row)} |")
        before, after = re.split(rf"### {title}\n\n(?:\|.*\n)*", page)
        page = "\n".join([before + lines[0], *lines[1:], after])
    return page


if __name__ == "__main__":
    PAGE.write_text(with_current_tables(PAGE.read_text(encoding="utf-8")), encoding="utf-8")
