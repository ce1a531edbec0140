"""CRC-32C (RFC 3720, B.4), the checksum of all files, of snapshots in transit, and of the state.

`crc32c(data)` is the checksum of the data, and `crc32c(more, checksum)` continues one. The library has no form in pure
Python, so it can't be slow unnoticed.
"""

from fastcrc.crc32 import iscsi as crc32c

__all__ = ["crc32c"]
