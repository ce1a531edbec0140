"""The two small files of a data directory, `identity` and `metadata`.

Each is replaced as a whole (`disk.replace_file`). So a crash or a full disk never leaves half a file, nor a new term
with an old vote. A damaged file is never guessed at: the member could vote twice. Both files are text;
docs/maintaining/formats.md has the format.

`metadata` also names the snapshot and the segments that a restart loads. So a new snapshot becomes valid, and the files
that it replaces become obsolete, at the moment when this file is replaced.

Version 1 of the format has no snapshots: its log begins with the first segment.
"""

import json
from collections.abc import Callable
from dataclasses import asdict, dataclass
from typing import Any, Final

from raftkv.common.protocol.checksum import crc32c
from raftkv.common.protocol.json_fields import MALFORMED, number, text
from raftkv.core.raft.types import ORIGIN, HardState, LogPosition, SnapshotMeta
from raftkv.core.storage.interface import Damaged, Identity, OtherVersion

FORMAT_VERSION: Final = 2
"""The version that is written. Older ones can be read."""


@dataclass(frozen=True, slots=True)
class Metadata:
    hard_state: HardState
    segments: int
    """The number of the last segment whose file is known to be durable. A node does not start if a segment from
    `first_segment` to this number is missing."""
    first_segment: int = 1
    """Segments with lower numbers are obsolete. It is `segments` + 1 while the log has no segment that is known to be
    durable, for example when a snapshot has just replaced the whole log."""
    previous: LogPosition = ORIGIN
    """The position of the entry before the first one in the log."""
    snapshot: SnapshotMeta | None = None
    snapshot_bytes: int = 0
    """The size of the snapshot's file."""
    snapshot_checksum: int = 0
    """The CRC32C of the snapshot's file."""
    padded_segment: int = 0
    """The number of a segment whose file is always longer than its batches; 0: none. Earlier versions ignore this
    field, and drop it before they write to the log."""


def encode_metadata(metadata: Metadata) -> bytes:
    previous = metadata.previous
    snapshot = metadata.snapshot
    fields = {
        **asdict(metadata.hard_state),
        "first_segment": metadata.first_segment,
        "segments": metadata.segments,
        "padded_segment": metadata.padded_segment,
        "previous": [previous.index, previous.term],
        "snapshot": snapshot
        and {
            "last": [snapshot.last.index, snapshot.last.term],
            "time_ms": snapshot.time_ms,
            "configuration": snapshot.configuration.hex(),
            "bytes": metadata.snapshot_bytes,
            "crc32c": metadata.snapshot_checksum,
        },
    }
    return _encode("metadata", fields)


def decode_metadata(data: bytes, path: str) -> Metadata:
    """Decode the file `metadata`. Raises StorageError, which names the file, if it is damaged or of a later version."""
    return _decode("metadata", data, path, _metadata)


def _metadata(fields: dict[str, Any]) -> Metadata:
    hard_state = HardState(number(fields["term"]), number(fields["voted_for"]), number(fields["longest_promise_ms"]))
    if "first_segment" not in fields:  # version 1
        return Metadata(hard_state, number(fields["segments"]))
    snapshot = fields["snapshot"]
    return Metadata(
        hard_state,
        number(fields["segments"]),
        number(fields["first_segment"]),
        _position(fields["previous"]),
        None if snapshot is None else _snapshot(snapshot),
        number(snapshot["bytes"]) if snapshot else 0,
        number(snapshot["crc32c"]) if snapshot else 0,
        number(fields.get("padded_segment", 0)),
    )


def _snapshot(fields: dict[str, Any]) -> SnapshotMeta:
    return SnapshotMeta(_position(fields["last"]), number(fields["time_ms"]), bytes.fromhex(fields["configuration"]))


def _position(index_and_term: list[int]) -> LogPosition:
    index, term = map(number, index_and_term)
    return LogPosition(term, index)


def encode_identity(identity: Identity) -> bytes:
    fields = {
        "member_id": identity.member_id,
        "members": dict(identity.members),
        "incarnation": identity.incarnation.hex(),
        "cluster_id": identity.cluster_id.hex(),
        "address": identity.address,
        "joined": identity.joined,
        "new_addresses": dict(identity.new_addresses),
        "peers": {member: [joined, disk.hex()] for member, (joined, disk) in identity.peers.items()},
    }
    # Earlier versions ignore these fields, and drop them.
    later = {
        "token": identity.token.hex(),
        "later_members": sorted(identity.later_members),
        "removed_by": identity.removed_by,
        "caught_up_at": identity.caught_up_at,
        "founders_with_data": sorted(identity.founders_with_data),
        "former_peers": identity.former_peers,
        "rivals": [rival.hex() for rival in identity.rivals],
        "is_restored": identity.is_restored,
        "ancestors": [ancestor.hex() for ancestor in identity.ancestors],
        "former_lists": [digest.hex() for digest in identity.former_lists],
        "replaces_original": identity.replaces_original,
    }
    return _encode("identity", fields | {name: value for name, value in later.items() if value})


def decode_identity(data: bytes, path: str) -> Identity:
    """Decode the file `identity`. Raises StorageError like `decode_metadata`."""
    return _decode("identity", data, path, _identity)


def _identity(fields: dict[str, Any]) -> Identity:
    return Identity(
        member_id=number(fields["member_id"]),
        members={int(member): text(address) for member, address in fields["members"].items()},
        incarnation=bytes.fromhex(fields["incarnation"]),
        cluster_id=bytes.fromhex(fields["cluster_id"]),
        address=text(fields.get("address", "")),  # version 1 lacks this field and the next three
        joined=number(fields.get("joined", 0)),
        new_addresses={int(member): text(address) for member, address in fields.get("new_addresses", {}).items()},
        peers={
            int(member): (number(joined), bytes.fromhex(disk))
            for member, (joined, disk) in fields.get("peers", {}).items()
        },
        token=bytes.fromhex(fields.get("token", "")),
        later_members=frozenset(map(number, fields.get("later_members", ()))),
        removed_by=number(fields.get("removed_by", 0)),
        caught_up_at=number(fields.get("caught_up_at", 0)),
        founders_with_data=frozenset(map(number, fields.get("founders_with_data", ()))),
        former_peers=tuple(map(text, fields.get("former_peers", ()))),
        rivals=tuple(map(bytes.fromhex, fields.get("rivals", ()))),
        is_restored=bool(fields.get("is_restored")),
        ancestors=tuple(map(bytes.fromhex, fields.get("ancestors", ()))),
        former_lists=tuple(map(bytes.fromhex, fields.get("former_lists", ()))),
        replaces_original=bool(fields.get("replaces_original")),
    )


def _encode(kind: str, fields: dict[str, Any]) -> bytes:
    content = f"raftkv {kind} {FORMAT_VERSION}\n{json.dumps(fields)}\n".encode()
    return content + _checksum_line(content)


def _checksum_line(content: bytes) -> bytes:
    return b"crc32c %08x\n" % crc32c(content)


def _decode[T](kind: str, data: bytes, path: str, convert: Callable[[dict[str, Any]], T]) -> T:
    content = data[: -len(_checksum_line(b""))]
    last_line = data[-len(_checksum_line(b"")) :]
    if last_line != _checksum_line(content):
        raise Damaged(path, f"damaged (its checksum does not fit its {len(data)} bytes)")
    title, _, fields = content.partition(b"\n")
    if title not in [f"raftkv {kind} {version}".encode() for version in range(1, FORMAT_VERSION + 1)]:
        raise OtherVersion(path, f"{title.decode(errors='replace')!r}, known here are formats 1 to {FORMAT_VERSION}")
    try:
        return convert(json.loads(fields))
    except MALFORMED:
        raise Damaged(path, "damaged (its fields can't be decoded)") from None
