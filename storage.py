"""Shows the data directory of a node, which may be running: `python storage.py DIR`.

The class `Storage` is in raftkv/core/storage/. docs/learning/raft-at-work.md has examples for the names below.
"""

import sys

import raftkv.front_door  # noqa: F401  first, to check the version of Python and its packages
from raftkv.core.raft.types import Entry, EntryKind, HardState
from raftkv.core.replica.storage_reader import StorageReader
from raftkv.core.storage import Storage
from raftkv.tools.datadir.dump import main

__all__ = ["Entry", "EntryKind", "HardState", "Storage", "StorageReader"]

if __name__ == "__main__":
    sys.exit(main())
