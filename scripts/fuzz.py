#!/usr/bin/env python3
"""Fuzzes the parsers of HTTP/2, HPACK, protobuf, the files and bbolt: see tests/harness/fuzz/cli.py, and --help."""

import sys
from pathlib import Path

sys.path.insert(0, str(Path(__file__).resolve().parent.parent))

from tests.harness.fuzz.cli import main

if __name__ == "__main__":
    sys.exit(main())
