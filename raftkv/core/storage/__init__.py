"""The durable state of a member: log, term and vote, and snapshots in its data directory."""

from typing import TYPE_CHECKING

from raftkv.core.storage.interface import Identity, LogStorage, StorageError

if TYPE_CHECKING:
    from raftkv.core.storage.storage import Storage

__all__ = ["Identity", "LogStorage", "Storage", "StorageError"]


def __getattr__(name: str) -> object:
    """Import `Storage` only when it is used: the state machine needs this package's interface, but no checksums."""
    if name != "Storage":
        raise AttributeError(f"module {__name__!r} has no attribute {name!r}")
    from raftkv.core.storage.storage import Storage

    return Storage
