"""Keeps `python -m raftkv.admin` working; the program is raftkv/cli/admin.py."""

import sys

from raftkv.cli.admin import main

if __name__ == "__main__":
    sys.exit(main(program="python -m raftkv.admin"))
