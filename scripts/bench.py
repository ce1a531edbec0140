#!/usr/bin/env python3
"""raftkv and etcd under the same load: see benchmarks/cli.py, docs/operating/performance.md, and --help."""

import sys
from pathlib import Path

sys.path.insert(0, str(Path(__file__).resolve().parent.parent))

import raftkv.python_check  # noqa: F401
from benchmarks.cli import main

if __name__ == "__main__":
    sys.exit(main())
