"""A storage in memory that can be told to fail. It has the same suite of tests as `Storage`."""

from collections.abc import Mapping

from raftkv.core.storage import memory
from raftkv.core.storage.interface import Identity, StorageError


class MemoryStorage(memory.MemoryStorage):
    def __init__(self, member_id: int = 1, members: Mapping[int, str] | None = None, joined: int = 0) -> None:
        super().__init__(Identity(member_id, dict(members or {member_id: "memory"}), b"", joined=joined))
        self.failure = ""
        """Once set, every call that would use a disk raises StorageError with it."""

    def mark_committed(self, index: int) -> None:
        """Loses the note, as a power cut may."""
        assert index <= self.last_index()

    def _use_disk(self) -> None:
        if self.failure:
            raise StorageError(self.failure)
