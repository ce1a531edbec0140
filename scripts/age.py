#!/usr/bin/env python3
"""Ages a secured cluster, and checks that no process grows. tests/harness/ageing/check.py does it."""

import sys
from pathlib import Path

sys.path.insert(0, str(Path(__file__).resolve().parent.parent))

import raftkv.python_check  # noqa: F401
from tests.harness.ageing.check import main

if __name__ == "__main__":
    sys.exit(main())
