#!/usr/bin/env python3
"""Faults on the real processes of a cluster under load, and then the verdict. tests/nemesis/ does it."""

import faulthandler
import sys
from pathlib import Path

sys.path.insert(0, str(Path(__file__).resolve().parent.parent))

import raftkv.python_check  # noqa: F401
from tests.harness.nemesis.nemesis import main

if __name__ == "__main__":
    faulthandler.enable()  # SIGABRT makes a run that hangs tell where
    sys.exit(main())
