#!/usr/bin/env python3
"""Tries the orders of an operator's moves: see tests/harness/explorer/cli.py, and --help."""

import sys
from pathlib import Path

sys.path.insert(0, str(Path(__file__).resolve().parent.parent))

import raftkv.python_check  # noqa: F401
from tests.harness.explorer.cli import main

if __name__ == "__main__":
    sys.exit(main())
