"""Keeps `python -m raftkv.admin` working; the program is raftkv/tools/datadir/main.py."""

import sys

from raftkv.tools.datadir.main import main

if __name__ == "__main__":
    sys.exit(main(program="python -m raftkv.admin"))
