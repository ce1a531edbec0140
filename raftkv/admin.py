"""Runs raftkv/tools/datadir/main.py as `python -m raftkv.admin`. The scripts that 2.0.0 installed call it that way."""

import sys

from raftkv.tools.datadir.main import main

if __name__ == "__main__":
    sys.exit(main(program="python -m raftkv.admin"))
