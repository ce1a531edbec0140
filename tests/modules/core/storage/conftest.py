"""The implementations of `LogStorage`, for the tests of what all of them promise."""

import os
import posixpath

import pytest

from tests.support.memory_disk import MemoryDisk
from tests.support.memory_storage import MemoryStorage
from tests.support.platforms import IS_WINDOWS
from tests.support.storages import MEMBERS, open_storage

FILES = {
    "files": {},
    "small segments and a small cache": {"segment_bytes": 300, "cache_bytes": 1500},
    "small segments without a cache": {"segment_bytes": 300, "cache_bytes": 0},
}


@pytest.fixture(autouse=IS_WINDOWS, scope="module")
def paths_of_memory_disks():
    """A `MemoryDisk` has POSIX paths on every system. Real paths on Windows begin with a drive, and are unaffected."""

    def by_path(name):
        native, posix = getattr(os.path, name), getattr(posixpath, name)
        return lambda path, *more: (posix if str(path).startswith("/") else native)(path, *more)

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(os.path, "join", by_path("join"))
        patch.setattr(os.path, "abspath", by_path("abspath"))
        yield


@pytest.fixture(params=["memory", *FILES])
def restart(request):
    """Closes a storage and opens it again."""
    if request.param == "memory":
        return lambda storage: storage
    disk = MemoryDisk()

    def reopen(storage):
        storage.close()
        return open_storage(disk, **FILES[request.param])

    return reopen


@pytest.fixture
def storage(restart):
    return restart(MemoryStorage(1, MEMBERS))
