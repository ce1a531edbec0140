"""Reads the commands of the operator's manual."""

import re

from tests.support.processes import ROOT

PAGES = ROOT / "docs/operating"


def blocks(page, heading, language="sh"):
    """The blocks of code between that heading and the next."""
    text = (PAGES / page).read_text("utf-8")
    sections = dict(part.split("\n", 1) for part in re.split(r"^##+ ", text, flags=re.M))
    found = re.findall(rf"^ *```{language}\n(.*?)^ *```", sections[heading], re.M | re.S)
    assert found, f"{page} has no commands under {heading}"
    return found


def commands(page, heading):
    """Their lines."""
    lines = (line.strip() for line in "".join(blocks(page, heading)).splitlines())
    return [line for line in lines if line]
