"""Reads the requirements of pyproject.toml."""

import re

from tests.support.copies import ROOT


def lower_bound(package):
    [version] = re.findall(rf'"{package}>=([\d.]+)', (ROOT / "pyproject.toml").read_text())
    return version
