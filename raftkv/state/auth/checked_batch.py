"""Entries of the kind CHECKED: a batch, and the revision of `Auth` under which its operations were allowed.

Rights may change after the check and before the entry is applied. If a right has been taken from any user since that
revision, the state machine refuses all operations of the batch. It also refuses all entries of the kind BATCH while
authentication is enabled, so a write that was not checked has no effect.
"""

from __future__ import annotations

import struct
from typing import Final

from raftkv.protocol.operations import Malformed
from raftkv.raft.types import EntryKind, Proposal

UNCHECKED: Final = 0
"""Stands for no revision, since `Auth.revision` counts from 1. No member proposes a CHECKED entry with it. While
authentication is enabled, the state machine would refuse such an entry like one of the kind BATCH."""
_REVISION: Final = struct.Struct("<Q")


def checked_batch(batch: bytes, revision: int) -> Proposal:
    """Return the entry for a batch whose operations were allowed by the `Auth` with this revision. It may be proposed
    only if all members know state version 4 (`peers.conversion.STATE_VERSION`)."""
    return Proposal(EntryKind.CHECKED, _REVISION.pack(revision) + batch)


def batch_with_increments(batch: bytes, revision: int) -> Proposal:
    """Like `checked_batch`, for a batch with an INCREMENT; `revision` may be UNCHECKED. It may be proposed only if all
    members know state version 5."""
    return Proposal(EntryKind.INCREMENTS, _REVISION.pack(revision) + batch)


def split_checked(payload: bytes) -> tuple[int, bytes]:
    """Return the revision and the batch. Raises Malformed."""
    if len(payload) < _REVISION.size:
        raise Malformed(f"{len(payload)} bytes are too short for the revision of a checked batch")
    return _REVISION.unpack_from(payload)[0], payload[_REVISION.size :]
