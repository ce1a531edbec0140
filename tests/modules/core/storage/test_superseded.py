"""The mark of a directory whose cluster has given way to another one."""

import errno

import pytest

from raftkv.core.storage.superseded import SupersededDirectory, refuse_superseded
from tests.support.memory_disk import MemoryDisk
from tests.support.storages import DIRECTORY, fail_on, open_storage


def test_the_mark_survives_a_loss_of_power_and_blocks_a_start_until_it_is_deleted():
    disk = MemoryDisk()
    storage = open_storage(disk)
    refuse_superseded(DIRECTORY, disk)
    assert "a restored cluster\nis running" in str(storage.mark_superseded("a restored cluster\nis running"))
    disk.lose_power()
    with pytest.raises(SupersededDirectory, match=r"reported: a restored cluster is running; .* delete .*superseded"):
        refuse_superseded(DIRECTORY, disk)
    disk.delete(f"{DIRECTORY}/superseded")
    refuse_superseded(DIRECTORY, disk)


def test_a_full_disk_loses_the_reason_but_not_the_mark():
    disk = MemoryDisk()
    storage = open_storage(disk)
    disk.before = fail_on("write", "superseded", errno.ENOSPC)
    assert isinstance(storage.mark_superseded("a restored cluster is running"), SupersededDirectory)
    disk.lose_power()
    with pytest.raises(SupersededDirectory, match="reported: it gives way"):
        refuse_superseded(DIRECTORY, disk)
