"""The interactive client: `python client.py [<address> ...]`. The library is raftkv/client/client.py."""

from __future__ import annotations

import sys

from raftkv.__main__ import main
from raftkv.client.client import Client

__all__ = ["Client"]

if __name__ == "__main__":
    sys.exit(main())
