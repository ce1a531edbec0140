"""The durable state of a member: log, term and vote, and snapshots in its data directory."""

__lazy_modules__ = ["raftkv.core.storage.storage"]  # the state machine needs the interface, but no checksums

from raftkv.core.storage.interface import Identity, LogStorage, StorageError
from raftkv.core.storage.storage import Storage

__all__ = ["Identity", "LogStorage", "Storage", "StorageError"]
