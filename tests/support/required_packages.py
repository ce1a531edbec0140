"""Ends pytest with one message if a package is missing that all tests need. conftest.py imports this module first."""

import sys
from importlib.util import find_spec

from raftkv.common.system.packages import ROOT, install_command
from raftkv.tools.console.startup import PACKAGES

REQUIRED = {"hypothesis": "hypothesis", "pytest_timeout": "pytest-timeout", **PACKAGES}
"""Import name -> name at PyPI."""

if missing := [name for module, name in REQUIRED.items() if not (sys.modules.get(module) or find_spec(module))]:
    sys.exit(
        f"The tests need packages that are not installed: {', '.join(missing)}. "
        f"To install all that they need, run {install_command('-e', f'{ROOT}[test]')}"
    )
