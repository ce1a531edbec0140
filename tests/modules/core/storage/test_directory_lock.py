"""The lock on a data directory, when an operator deletes its file or the whole directory."""

import errno
import shutil

import pytest

from raftkv.core.storage.directory_lock import LOCK, DirectoryLock
from raftkv.core.storage.disk import OS_DISK
from raftkv.core.storage.interface import StorageError
from tests.support.platforms import IS_WINDOWS

pytestmark = pytest.mark.skipif(IS_WINDOWS, reason="Windows does not delete an open file")


@pytest.fixture
def directory(tmp_path):
    (tmp_path / "data").mkdir()
    return tmp_path / "data"


@pytest.fixture
def lock(directory):
    """A lock whose file has been deleted."""
    lock = DirectoryLock(OS_DISK, str(directory))
    assert not lock.has_lost_file()
    (directory / LOCK).unlink()
    assert lock.has_lost_file()
    yield lock
    lock.release()


def fail_to_lock(lock, monkeypatch, code):
    def fail(*_):
        raise OSError(code, "injected")

    monkeypatch.setattr(type(lock.disk), "lock", fail)


def test_renewed_lock_keeps_others_out_again(lock, directory):
    lock.renew()
    assert not lock.has_lost_file()
    assert not lock.is_deleted()
    with pytest.raises(BlockingIOError):
        DirectoryLock(OS_DISK, str(directory))


def test_renewal_fails_if_another_node_has_locked_the_directory_meanwhile(lock, directory):
    other = DirectoryLock(OS_DISK, str(directory))
    with pytest.raises(StorageError, match="another process has locked"):
        lock.renew()
    other.release()


def test_renewal_does_not_bring_back_a_deleted_directory(lock, directory):
    shutil.rmtree(directory)
    lock.renew()
    assert lock.is_deleted()
    assert not directory.exists()


def test_renewal_can_be_repeated_after_a_lack_of_descriptors(lock, monkeypatch):
    with monkeypatch.context() as patches:
        fail_to_lock(lock, patches, errno.EMFILE)
        lock.renew()
    assert lock.has_lost_file()
    lock.renew()
    assert not lock.has_lost_file()


def test_renewal_reports_an_error_of_the_disk(lock, monkeypatch):
    fail_to_lock(lock, monkeypatch, errno.EIO)
    with pytest.raises(StorageError, match=LOCK):
        lock.renew()
