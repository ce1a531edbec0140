"""Real file systems in files, whose power a test can cut. They need Linux, root and loop devices."""

import os
import shutil
import struct
import subprocess
from contextlib import contextmanager
from pathlib import Path

import pytest

_FS_IOC_SHUTDOWN = 0x8004587D
_WITHOUT_FLUSH = struct.pack("I", 2)
"""Neither the data nor the journal are written."""


class NotOurDisk(Exception):
    pass


def _run(*words):
    done = subprocess.run(words, capture_output=True, text=True, timeout=120, check=False)
    assert not done.returncode, done.stderr


class LoopDisk:
    def __init__(self, directory, kind="ext4"):
        self.image, self.path = directory / "image", directory / "mounted"
        self._options = "loop,nouuid" if kind == "xfs" else "loop"

    def mount(self):
        _run("mount", "-o", self._options, self.image, self.path)

    def restore_power(self):
        """Mount a copy of the image. A mount namespace that another program has made meanwhile keeps the stopped file
        system alive, and the same file would lead to that one."""
        _run("umount", self.path)
        _run("cp", "--sparse=always", self.image, copy := self.image.with_name("copy"))
        copy.replace(self.image)
        self.mount()

    def cut_power(self):
        """Lose all that is not synced, and fail all I/O until `restore_power`.

        The ioctl stops whichever file system has the descriptor, and without the mount that is the machine's own. So
        the descriptor itself is checked, since a path could change its meaning after the check."""
        import fcntl  # Windows lacks it, and runs other tests of the modules that import this one

        descriptor = os.open(self.path, os.O_RDONLY | os.O_DIRECTORY | os.O_NOFOLLOW)
        try:
            self._require_own(os.fstat(descriptor).st_dev)
            fcntl.ioctl(descriptor, _FS_IOC_SHUTDOWN, _WITHOUT_FLUSH)
        finally:
            os.close(descriptor)

    def _require_own(self, device):
        backing = Path(f"/sys/dev/block/{os.major(device)}:{os.minor(device)}/loop/backing_file")
        if device in (self.image.stat().st_dev, os.stat("/").st_dev) or not backing.exists():
            raise NotOurDisk(f"{self.path} is no mounted loop device")
        if backing.read_text().removesuffix("\n") != str(self.image):
            raise NotOurDisk(f"{self.path} is not the mount of {self.image}")


@contextmanager
def loop_disk(directory, kind="ext4", megabytes=320):
    """`directory` must be new, so the image is never another's file. XFS needs 300 MB."""
    if not os.access("/dev/loop-control", os.W_OK) or os.geteuid() or not shutil.which(f"mkfs.{kind}"):
        pytest.skip(f"needs root, loop devices and mkfs.{kind}")
    directory.mkdir(0o700)
    disk = LoopDisk(directory.resolve(), kind)
    disk.path.mkdir()
    with disk.image.open("xb") as image:
        image.truncate(megabytes << 20)
    try:
        # A small ext4 would get blocks of 1 KiB, unlike a real disk.
        _run(f"mkfs.{kind}", "-q", *(("-T", "default") if kind == "ext4" else ()), disk.image)
        disk.mount()
        try:
            yield disk
        finally:
            subprocess.run(["umount", "--lazy", disk.path], capture_output=True, timeout=120, check=False)
    finally:
        disk.image.unlink()
