"""Compresses backups with Zstandard, and opens both plain and compressed backups.

A file's first bytes decide its form, never its name. Python can be built without zstd, so only the functions that
compress or decompress may use the lazy import.
"""

__lazy_modules__ = ["compression.zstd"]

import os
import re
from collections.abc import Iterator
from compression.zstd import (
    CompressionParameter,
    DecompressionParameter,
    ZstdCompressor,
    ZstdError,
    ZstdFile,
    get_frame_info,
)
from contextlib import closing, contextmanager, suppress
from functools import cached_property
from pathlib import Path
from typing import Final

from raftkv.core.storage.disk import OS_DISK, disk_errors
from raftkv.core.storage.interface import Damaged, SnapshotContent
from raftkv.core.storage.snapshot_file import SnapshotFile

COMPRESSED_SUFFIX: Final = ".zst"
_MAGIC: Final = re.compile(rb"\x28\xb5\x2f\xfd|[\x50-\x5f]\x2a\x4d\x18")
"""The start of a frame, or of a skippable frame, which pzstd writes first (RFC 8878, 3.1)."""
_MAX_HEADER_BYTES: Final = 18
_LEVEL: Final = 1
"""This level's window is only 512 KiB, which matters since a reader needs the window in memory too."""


def new_compressor() -> ZstdCompressor:
    """Return a compressor for one backup. Raises ImportError if this Python lacks zstd."""
    return ZstdCompressor(
        options={CompressionParameter.compression_level: _LEVEL, CompressionParameter.checksum_flag: True}
    )


@contextmanager
def opened_backup(path: str) -> Iterator[SnapshotContent]:
    """Open a file, and decompress it on the fly if it is compressed. Raises StorageError, or ImportError if the file is
    compressed and this Python lacks zstd."""
    with closing(SnapshotFile.open(OS_DISK, path)) as file:
        if not _MAGIC.match(file.read(0, _MAX_HEADER_BYTES)):
            yield file
            return
    with closing(CompressedBackup(path)) as backup:
        yield backup


def plain_size(path: Path) -> int | None:
    """Return a backup's size without compression, from its header alone; None if that is unknown. Raises OSError."""
    with path.open("rb") as file:
        header = file.read(_MAX_HEADER_BYTES)
    if not _MAGIC.match(header):
        return path.stat().st_size
    with suppress(ImportError), suppress(ZstdError):
        return get_frame_info(header).decompressed_size or None  # a skippable frame has 0
    return None


class CompressedBackup:
    """The `SnapshotContent` of a compressed file. Read it in order: a read at an earlier offset decompresses the file
    again from its start."""

    def __init__(self, path: str) -> None:
        self.name = path
        # By default, zstd refuses the windows of `zstd --long=28` and above.
        window = DecompressionParameter.window_log_max
        with disk_errors(path):
            self._file = ZstdFile(path, options={window: window.bounds()[1]})

    @cached_property
    def size(self) -> int:
        """Decompress the whole file to count its bytes. This also finds a damaged or missing checksum and trailing
        data, which a reader that stops at the backup's last byte would miss."""
        with self._errors():
            return self._file.seek(0, os.SEEK_END)

    def read(self, offset: int, length: int) -> bytes:
        with self._errors():
            self._file.seek(offset)
            return self._file.read(length)

    def close(self) -> None:
        self._file.close()

    @contextmanager
    def _errors(self) -> Iterator[None]:
        try:
            with disk_errors(self.name):
                yield
        except EOFError:
            raise Damaged(self.name, "damaged: the compressed data is cut off") from None
        except ZstdError as error:
            raise Damaged(self.name, f"damaged: {error}") from None
