"""`MemoryStorage` can fail. What it has in common with `Storage` is tested in
tests/modules/core/storage/test_interface.py."""

from dataclasses import replace

import pytest

from raftkv.core.raft.types import HardState
from raftkv.core.storage.interface import StorageError
from tests.support.memory_storage import MemoryStorage
from tests.support.storages import append, entries


def test_failure_is_raised_by_all_calls_and_changes_nothing():
    storage = MemoryStorage()
    append(storage, entries(1, 3), commit_index=2)
    storage.failure = "out of order"
    for call in (
        lambda: storage.persist(HardState(9), entries(4, 4, term=9), 3),
        lambda: storage.entries(1, 3, 1000),
        lambda: storage.replay(),
        lambda: storage.change_identity(replace(storage.identity, cluster_id=b"c" * 16)),
    ):
        with pytest.raises(StorageError, match="out of order"):
            call()
    assert (storage.last_index(), storage.hard_state, storage.identity.cluster_id) == (3, HardState(1), b"")
