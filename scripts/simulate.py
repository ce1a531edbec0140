#!/usr/bin/env python3
"""Deterministic simulation of whole clusters: see tests/harness/simulation/cli.py, and --help."""

import sys
from pathlib import Path

sys.path.insert(0, str(Path(__file__).resolve().parent.parent))

import raftkv.python_check  # noqa: F401
from tests.harness.simulation.cli import main

if __name__ == "__main__":
    sys.exit(main())
