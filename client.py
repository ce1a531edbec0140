"""The interactive client: `python client.py [<address> ...]`. The library is raftkv/client/client.py."""

import sys

import raftkv.front_door  # noqa: F401  first, to check the version of Python and its packages
from raftkv.__main__ import main
from raftkv.client.client import Client

__all__ = ["Client"]

if __name__ == "__main__":
    sys.exit(main())
