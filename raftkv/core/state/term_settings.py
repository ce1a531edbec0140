"""The limits of the state machine, which the leader writes into the log.

A new leader's first entry, a NO-OP, has all limits except those of the history. The leader then proposes a SETTINGS
entry, which has all limits, unless the log already has the same ones. A SETTINGS entry needs a newer format of the
log's segment, so releases that keep no history refuse the data directory.

The state machine takes its limits from the log, never from a node's configuration file, so all members apply the same
limits.
"""

import struct
from dataclasses import astuple, dataclass
from typing import Final

from raftkv.common.protocol.operations import Malformed


@dataclass(frozen=True, slots=True)
class TermSettings:
    cluster_id: bytes
    """16 bytes. The first `cluster_id` in the log is the cluster's id; later ones have no effect on the state. In a
    NO-OP, each process puts random bytes here, so that the NO-OPs of two leaders of one term differ (term_starts.py). A
    separate field for these bytes would need a new version of the format."""
    max_sessions: int
    session_timeout_ms: int
    """A session expires if it has no batch of writes for this long, by the time in the log (`Entry.time_ms`)."""
    max_unanswered: int
    """How many sequence numbers a session accepts, from the lowest pending one on."""
    max_state_bytes: int = 0
    """Limit on the total size of all keys and values, plus KEY_OVERHEAD_BYTES for each key. 0: no limit, as in version
    1 of the format, which has no such field."""
    max_history_changes: int = 0
    """How many changes of keys the history keeps, for watches and reads of old revisions. 0 in an entry: the limits
    of the history stay as they are. 0 in the state machine: there is no history yet."""
    max_history_bytes: int = 0
    """Limit on `History.size`."""


_SETTINGS: Final = {
    1: struct.Struct("<B16sQQQ"),
    2: struct.Struct("<B16sQQQQ"),
    3: struct.Struct("<B16sQQQQQQ"),
}
"""Format version -> layout. All versions can be read. Version 3 adds the limits of the history. Settings without these
limits are written in version 2, as in the NO-OPs of all releases."""


def encode_settings(settings: TermSettings) -> bytes:
    if settings.max_history_changes:
        return _SETTINGS[3].pack(3, *astuple(settings))
    return _SETTINGS[2].pack(2, *astuple(settings)[:-2])


def encode_version(state_version: int) -> bytes:
    """The payload of a SETTINGS entry which records that all members have supported this version of the state machine
    (protocol/versions.py)."""
    return bytes([0, state_version])


def decode_version(data: bytes) -> int:
    """Return the version from `encode_version`; 0 for any other payload."""
    return data[1] if len(data) == 2 and data[0] == 0 else 0


def decode_settings(data: bytes) -> TermSettings:
    """Decode the payload of a NO-OP or SETTINGS entry. Raises Malformed for anything else, such as no payload."""
    form = _SETTINGS.get(data[0]) if data else None
    if form is None or len(data) != form.size:
        raise Malformed(f"{len(data)} bytes are not a term's settings in any format version that this program can read")
    _, *fields = form.unpack(data)
    return TermSettings(*fields)
