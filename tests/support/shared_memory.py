"""A place in memory for data directories, since on a disk many tests spend half of their time in fsync."""

import os
import shutil

_SHARED_MEMORY = "/dev/shm"


def shared_memory():
    """Return a directory in memory, or None if there is none with enough space. A container has only 64 MB there by
    default, and each etcd preallocates more than that."""
    has_space = os.path.isdir(_SHARED_MEMORY) and shutil.disk_usage(_SHARED_MEMORY).free >= 1 << 30
    return _SHARED_MEMORY if has_space else None
