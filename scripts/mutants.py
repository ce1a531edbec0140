#!/usr/bin/env python3
"""Puts known bugs into a copy of the code, and shows which test notices each: see tests/harness/mutants/cli.py, and
--help."""

import sys
from pathlib import Path

sys.path.insert(0, str(Path(__file__).resolve().parent.parent))

import raftkv.python_check  # noqa: F401
from tests.harness.mutants.cli import main

if __name__ == "__main__":
    sys.exit(main())
