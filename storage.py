"""Shows the data directory of a node, which may be running: `python storage.py DIR`.

The class `Storage` is in raftkv/storage/. docs/learning/raft-at-work.md has examples for the names below.
"""

import sys

import raftkv.front_door  # noqa: F401  first, to check the version of Python and its packages
from raftkv.cli.dump import main
from raftkv.raft.types import Entry, EntryKind, HardState
from raftkv.replica.storage_reader import StorageReader
from raftkv.storage import Storage

__all__ = ["Entry", "EntryKind", "HardState", "Storage", "StorageReader"]

if __name__ == "__main__":
    sys.exit(main())
