"""Tells a write that a crash has interrupted from a batch that was damaged after it had been synced.

The difference decides about acknowledged writes: an interrupted write was never acknowledged, and is cut off. A disk
writes whole sectors, and a segment has zeros after its last batch. So an interrupted write leaves a sector whose part
of the batch is still zeros. If there is none, the batch is damaged.

By chance, an interrupted write can look like a flipped bit. That happens about once in 500,000 for a batch of 1 KiB,
and once in 500 for one of 1 MiB. The member is then repaired like a damaged one.
"""

from typing import Final

from raftkv.common.protocol.checksum import crc32c
from raftkv.core.storage.segment_format import FRAME_BYTES, SegmentHeader, decode_frame_header

SECTOR_BYTES: Final = 512
_ALL_ONES: Final = 0xFFFFFFFF


def is_torn(data: bytes, segment: SegmentHeader, offset: int) -> bool:
    """Whether the invalid frame at `offset` of a whole segment's `data` can be an interrupted write. Bytes beyond the
    end of the file count as not written."""
    if offset + FRAME_BYTES > len(data):
        return True
    header = decode_frame_header(data, segment, offset, offset)
    if header is None:
        # A header's last bytes are zeros anyway, so look at the beginning of the body, too: a term is never 0.
        return any(_is_unwritten(data, at, offset, offset + SECTOR_BYTES) for at in (offset, offset + FRAME_BYTES - 1))
    body_at, end = offset + FRAME_BYTES, offset + header.frame_bytes
    if end > len(data):
        return True
    sectors = range(offset - offset % SECTOR_BYTES, end, SECTOR_BYTES)
    if not any(_is_unwritten(data, at, offset, end) for at in sectors):
        return False
    # A sector of zeros may also be part of a client's value. So the batch still counts as damaged if a single flipped
    # bit outside such sectors explains the wrong checksum.
    flipped = _flipped_byte(crc32c(data[body_at:end]) ^ header.body_checksum, header.body_bytes)
    return flipped is None or _is_unwritten(data, body_at + flipped, offset, end)


def _is_unwritten(data: bytes, at: int, start: int, end: int) -> bool:
    """Whether the sector that contains the byte `at` has only zeros between `start` and `end`."""
    sector = at - at % SECTOR_BYTES
    return not data[max(sector, start) : min(sector + SECTOR_BYTES, end)].strip(b"\0")


def _flipped_byte(difference: int, length: int) -> int | None:
    """The place of the byte in which one flipped bit changes the CRC32C of `length` bytes by `difference`, if there is
    one. A CRC is linear, so the change depends only on the bit's distance from the end."""
    table = [crc32c(bytes([byte]), _ALL_ONES) ^ _ALL_ONES for byte in range(256)]
    single_bits = {table[1 << bit] for bit in range(8)}
    by_top_byte = {entry >> 24: byte for byte, entry in enumerate(table)}
    for place in range(length - 1, -1, -1):
        if difference in single_bits:
            return place
        byte = by_top_byte[difference >> 24]  # undo the CRC's step for one more byte
        difference = (difference ^ table[byte]) << 8 | byte
    return None
