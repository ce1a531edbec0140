"""CRC-32C (RFC 3720, B.4), the checksum of all files, of snapshots in transit, and of the state.

`crc32c(data)` is the checksum of the data, and `crc32c(more, checksum)` continues one.
"""

from typing import TYPE_CHECKING

from raftkv.common.system.packages import falls_back

if TYPE_CHECKING or not falls_back("fastcrc"):
    from fastcrc.crc32 import iscsi as crc32c
else:
    from raftkv.common.protocol.plain_checksum import crc32c

__all__ = ["crc32c"]
