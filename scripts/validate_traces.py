#!/usr/bin/env python3
"""Validates recorded runs against raft.tla: see tests/harness/tla/cli.py, and --help."""

import sys
from pathlib import Path

sys.path.insert(0, str(Path(__file__).resolve().parent.parent))

import raftkv.python_check  # noqa: F401
from tests.harness.tla.cli import main

if __name__ == "__main__":
    sys.exit(main())
