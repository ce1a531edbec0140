"""Encodes and decodes snapshots, the whole state of the state machine. docs/maintaining/formats.md has the format.

A member writes the lowest format that can hold the state, so that its format does not change without need. Format 1 has
no HISTORY and LEASES frames, format 2 no AUTH frame, format 3 no times of leases, format 4 no deadlines and
quotas, and format 5 no settings of the wall clocks.

`encode` yields the file in pieces of up to about 128 KiB. Encoding one takes about a millisecond, and the thread that
saves a snapshot sleeps after each, so that other threads can run. A larger record is still one piece, and so is the
AUTH frame, whatever its size. `decode` reads frame by frame. Neither holds the whole file in memory. Records and the
keys of leases are not sorted, so the files of equal states may differ.
"""

import json
import struct
from collections.abc import Iterable, Iterator
from dataclasses import dataclass
from itertools import accumulate, islice, pairwise
from typing import Any, Final

from raftkv.common.protocol.checksum import crc32c
from raftkv.common.protocol.json_fields import MALFORMED, number
from raftkv.common.protocol.operations import Result, Status
from raftkv.common.protocol.versions import CORRECTIONS_VERSION, DEADLINES_VERSION
from raftkv.core.raft.types import LogPosition, SnapshotMeta
from raftkv.core.state.auth.auth import NO_AUTH
from raftkv.core.state.auth.auth_format import decode_auth, encode_auth
from raftkv.core.state.copy_on_write_dict import ShardedDict
from raftkv.core.state.deadlines.clock import NEW_CLOCK, clock_from_json, clock_to_json
from raftkv.core.state.etcd.leases import LeaseRecord
from raftkv.core.state.history import NOTHING_COMPACTED
from raftkv.core.state.history_format import HistoryDecoder, decode_leases, encode_changes, encode_leases
from raftkv.core.state.machine import BEFORE_SETTINGS, FrozenState, require_known_version
from raftkv.core.state.profiles import profiles_from_json, profiles_to_json, schemes_from_json
from raftkv.core.state.quotas.quota import quotas_from_json, quotas_to_json
from raftkv.core.state.record import is_record, size_of, size_of_all
from raftkv.core.state.sessions import SessionRecord
from raftkv.core.state.term_settings import decode_settings, encode_settings
from raftkv.core.state.term_starts import TermStart, TermStarts
from raftkv.core.storage.interface import OtherVersion, SnapshotContent
from raftkv.core.storage.segment_format import damaged

FORMAT_VERSION: Final = 6
_MAGIC: Final = b"RAFTSNAP"
_START: Final = struct.Struct("<8sI")
_CHECKSUM: Final = struct.Struct("<I")
_START_BYTES: Final = _START.size + _CHECKSUM.size

_FRAME: Final = struct.Struct("<BII")
_PLACE: Final = struct.Struct("<BQ")
_HEADER: Final = 1
_RECORDS: Final = 2
_SESSIONS: Final = 3
_TRAILER: Final = 4
_HISTORY: Final = 5
_LEASES: Final = 6
_AUTH: Final = 7
_ORDER: Final = (0, _HEADER, _RECORDS, _HISTORY, _LEASES, _AUTH, _SESSIONS, _TRAILER)

_COUNT: Final = struct.Struct("<I")
_SESSION: Final = struct.Struct("<QQQI")
_RESULT: Final = struct.Struct("<QBQ")

_PIECE_BYTES: Final = 128 << 10
_PIECE_RECORDS: Final = 682
_PIECE_RESULTS: Final = 4096
"""The limits of a piece, chosen so that encoding it takes about a millisecond. A piece may exceed them with a single
large record, or to hold a whole session."""


def meta_of(state: FrozenState, configuration: bytes) -> SnapshotMeta:
    """The metadata of a snapshot of this state."""
    return SnapshotMeta(LogPosition(state.applied_term, state.applied_index), state.time_ms, configuration)


# ---- encoding --------------------------------------------------------------------------------------------------------


def encode(state: FrozenState, configuration: bytes) -> Iterator[bytes]:
    """The pieces of the file, in order. `configuration` is the cluster's configuration at the last applied entry."""
    start = _START.pack(_MAGIC, _version_for(state))
    yield start + _CHECKSUM.pack(crc32c(start))
    offset = _START_BYTES
    for kind, parts in _frames(state, configuration):
        body: list[bytes] = []
        checksum = crc32c(_PLACE.pack(kind, offset))
        for part in parts:
            if body:
                # Let the caller pause. No part can be yielded yet: the frame's head comes first, and has the checksum
                # of all parts.
                yield b""
            body.append(part)
            checksum = crc32c(part, checksum)
        length = sum(map(len, body))
        yield _FRAME.pack(kind, length, checksum) + body[0]
        yield from body[1:]
        offset += _FRAME.size + length


def _version_for(state: FrozenState) -> int:
    if state.cluster_version >= CORRECTIONS_VERSION:
        return FORMAT_VERSION
    if state.cluster_version >= DEADLINES_VERSION:
        return 5
    if state.has_renewals:
        return 4
    return 3 if state.auth != NO_AUTH else 2 if state.settings.max_history_changes else 1


def _frames(state: FrozenState, configuration: bytes) -> Iterator[tuple[int, Iterable[bytes]]]:
    """Yield the kind and the parts of each frame."""
    yield _HEADER, [_encode_header(state, configuration)]
    for body in _encode_records(state):
        yield _RECORDS, [body]
    if state.settings.max_history_changes:
        for body in encode_changes(state.history, state.records):
            yield _HISTORY, [body]
        yield _LEASES, encode_leases(state.leases, state.has_renewals)
    if state.auth != NO_AUTH:
        yield _AUTH, [encode_auth(state.auth)]
    for body in _encode_sessions(state):
        yield _SESSIONS, [body]
    yield _TRAILER, [json.dumps({"records": len(state.records), "sessions": len(state.sessions)}).encode()]


def _encode_header(state: FrozenState, configuration: bytes) -> bytes:
    settings = b"" if state.settings == BEFORE_SETTINGS else encode_settings(state.settings)
    fields = {
        "last": [state.applied_index, state.applied_term],
        "terms": state.term_starts,
        "time_ms": state.time_ms,
        "configuration": configuration.hex(),
        "revision": state.revision,
        "cluster_id": state.cluster_id.hex(),
        "settings": settings.hex(),
        **({"cluster_version": state.cluster_version} if state.cluster_version else {}),
        **({"ancestors": [each.hex() for each in state.ancestors]} if state.ancestors else {}),
        **({"has_renewals": True} if state.has_renewals else {}),
        **({"profiles": profiles_to_json(state.profiles)} if state.profiles else {}),
        **({"schemes": sorted(state.schemes.items())} if state.schemes else {}),
        **({"clock": clock_to_json(state.clock)} if state.clock != NEW_CLOCK else {}),
        **({"quotas": quotas_to_json(state.quotas)} if state.quotas else {}),
        **({"revision_times": state.revision_times} if state.revision_times else {}),
    }
    if state.settings.max_history_changes:
        fields |= {"compacted": state.history.compacted, "alarms": sorted(state.alarms)}
    return json.dumps(fields).encode()


def _encode_records(state: FrozenState) -> Iterator[bytes]:
    keys = iter(state.records)
    records = state.records.values()
    while some := list(islice(keys, _PIECE_RECORDS)):
        yield from _encode_pieces(some, list(islice(records, _PIECE_RECORDS)))


def _encode_pieces(keys: list[bytes], records: list[bytes]) -> Iterator[bytes]:
    lengths = [*map(len, keys), *map(len, records)]
    half = len(keys) // 2
    if half and sum(lengths) > _PIECE_BYTES:
        yield from _encode_pieces(keys[:half], records[:half])
        yield from _encode_pieces(keys[half:], records[half:])
    else:
        # `struct.pack` would cache a hundred formats, each of which can keep an arena of 1 MiB after a large deletion.
        packed_lengths = struct.Struct(f"<{len(lengths)}I").pack(*lengths)
        yield b"".join([_COUNT.pack(len(keys)), packed_lengths, *keys, *records])


def _encode_sessions(state: FrozenState) -> Iterator[bytes]:
    parts: list[bytes] = []
    for session_id, session in state.sessions:
        results = session.all_results()
        parts.append(_SESSION.pack(session_id, session.last_active_ms, session.lowest_pending, len(results)))
        parts += [_RESULT.pack(sequence, result.status, result.value) for sequence, result in results.items()]
        if len(parts) >= _PIECE_RESULTS:
            yield b"".join(parts)
            parts = []
    if parts:
        yield b"".join(parts)


# ---- decoding --------------------------------------------------------------------------------------------------------


def decode(source: SnapshotContent) -> tuple[SnapshotMeta, FrozenState]:
    """Read a snapshot. Raises StorageError if the snapshot is damaged or has a later format. The error names the file,
    and the offset of the damage."""
    header: dict[str, Any] = {}
    records = ShardedDict()
    state_bytes = 0
    sessions: list[tuple[int, SessionRecord]] = []
    leases: dict[int, LeaseRecord] = {}
    auth = NO_AUTH
    changes = HistoryDecoder(0, records)
    for kind, offset, body in _read_frames(source):
        try:
            if kind == _HEADER:
                header = _decode_header(body, source.name)
                changes = HistoryDecoder(header["compacted"], records)
            elif kind == _RECORDS:
                state_bytes += _decode_piece(body, records)
            elif kind == _HISTORY:
                changes.add(body)
            elif kind == _LEASES:
                leases = decode_leases(body, header["state"]["has_renewals"])
            elif kind == _AUTH:
                auth = decode_auth(body)
            elif kind == _SESSIONS:
                sessions += _decode_sessions(body)
            elif json.loads(body) != {"records": len(records), "sessions": len(sessions)}:
                raise ValueError
        except MALFORMED:
            raise damaged(source.name, offset, f"a frame of kind {kind} that can't be decoded") from None
    state = FrozenState(
        records=records,
        state_bytes=state_bytes,
        sessions=sessions,
        history=changes.history,
        leases=leases,
        auth=auth,
        **header["state"],
    )
    return meta_of(state, header["configuration"]), state


def _read_frames(source: SnapshotContent) -> Iterator[tuple[int, int, bytes]]:
    """Yield (kind, offset, body) of each frame, after checking it and its place in the order."""
    _check_start(source)
    offset = _START_BYTES
    last_kind = 0
    while offset < source.size:
        if last_kind == _TRAILER:
            raise damaged(source.name, offset, f"the snapshot ends here, and {source.size - offset} bytes follow")
        head = source.read(offset, _FRAME.size)
        if len(head) < _FRAME.size:
            raise damaged(source.name, offset, "the snapshot is cut off")
        kind, length, checksum = _FRAME.unpack(head)
        body = source.read(offset + _FRAME.size, length) if offset + length <= source.size else b""
        of_place = crc32c(_PLACE.pack(kind, offset))
        if len(body) != length or checksum != crc32c(body, of_place):
            raise damaged(source.name, offset, "this part of the snapshot can't be read")
        if kind not in _ORDER[_ORDER.index(last_kind) :] or (last_kind == 0) != (kind == _HEADER):
            raise damaged(source.name, offset, f"a frame of kind {kind} after one of kind {last_kind}")
        last_kind = kind
        yield kind, offset, body
        offset += _FRAME.size + length
    if last_kind != _TRAILER:
        raise damaged(source.name, source.size, "the snapshot has no end")


@dataclass(frozen=True, slots=True)
class Contents:
    """The result of `check`."""

    meta: SnapshotMeta
    cluster_id: bytes
    keys: int
    size: int
    """The size of the file in bytes."""
    sessions: int
    changes: int
    """The number of changes in the history."""
    term_starts: TermStarts


def check(source: SnapshotContent) -> Contents:
    """Check a whole snapshot without keeping its records in memory. Raises StorageError like `decode`."""
    header: dict[str, Any] = {}
    keys = sessions = changes = 0
    for kind, offset, body in _read_frames(source):
        try:
            if kind == _HEADER:
                header = _decode_header(body, source.name)
            elif kind == _RECORDS:
                keys += _COUNT.unpack_from(body)[0]
            elif kind == _HISTORY:
                changes += _COUNT.unpack_from(body)[0]
            elif kind == _SESSIONS:
                sessions += len([*_decode_sessions(body)])
            elif kind == _TRAILER and json.loads(body)["records"] != keys:
                raise ValueError
        except MALFORMED:
            raise damaged(source.name, offset, f"a frame of kind {kind} that can't be decoded") from None
    state = header["state"]
    last = LogPosition(state["applied_term"], state["applied_index"])
    meta = SnapshotMeta(last, state["time_ms"], header["configuration"])
    return Contents(meta, state["cluster_id"], keys, source.size, sessions, changes, state["term_starts"])


def key_sizes(source: SnapshotContent) -> Iterator[tuple[bytes, int]]:
    """Yield each key with its share of `Store.state_bytes`, without keeping any. Raises StorageError like `decode`."""
    for kind, offset, body in _read_frames(source):
        if kind == _RECORDS:
            try:
                keys, records = _split_piece(body)
            except MALFORMED:
                raise damaged(source.name, offset, f"a frame of kind {kind} that can't be decoded") from None
            yield from zip(keys, map(size_of, keys, records), strict=True)
        elif kind != _HEADER:
            return


def _check_start(source: SnapshotContent) -> None:
    data = source.read(0, _START_BYTES)
    start = data[: _START.size]
    checksum = data[_START.size :]
    if checksum != _CHECKSUM.pack(crc32c(start)) or not start.startswith(_MAGIC):
        raise damaged(source.name, 0, "this is not a snapshot")
    _, version = _START.unpack(start)
    if not 1 <= version <= FORMAT_VERSION:
        raise OtherVersion(source.name, f"format {version}, known here are formats 1 to {FORMAT_VERSION}")


def _decode_header(body: bytes, name: str) -> dict[str, Any]:
    fields = json.loads(body)
    require_known_version(cluster_version := int(fields.get("cluster_version", 0)), name)
    settings = bytes.fromhex(fields["settings"])
    state = {
        "applied_index": number(fields["last"][0]),
        "applied_term": number(fields["last"][1]),
        "term_starts": tuple(TermStart(*map(number, start)) for start in fields.get("terms", ())),
        "time_ms": number(fields["time_ms"]),
        "revision": number(fields["revision"]),
        "cluster_id": bytes.fromhex(fields["cluster_id"]),
        "settings": decode_settings(settings) if settings else BEFORE_SETTINGS,
        "cluster_version": cluster_version,
        "ancestors": tuple(map(bytes.fromhex, fields.get("ancestors", ()))),
        "has_renewals": bool(fields.get("has_renewals")),
        "profiles": profiles_from_json(fields.get("profiles", ())),
        "schemes": schemes_from_json(fields.get("schemes", ())),
        "revision_times": tuple((number(revision), number(ms)) for revision, ms in fields.get("revision_times", ())),
        "clock": clock_from_json(fields.get("clock", NEW_CLOCK)),
        "quotas": quotas_from_json(fields.get("quotas", ())),
        "alarms": frozenset((number(member), _signed(kind)) for member, kind in fields.get("alarms", ())),
    }
    # Format 1 has no history, so only the last revision can be read.
    compacted = _signed(fields.get("compacted", fields["revision"] or NOTHING_COMPACTED))
    return {"configuration": bytes.fromhex(fields["configuration"]), "state": state, "compacted": compacted}


def _signed(value: Any) -> int:
    return -number(-value) if value < 0 else number(value)


def _decode_piece(body: bytes, records: ShardedDict) -> int:
    """Add the records of a piece. Returns their share of `Store.state_bytes`."""
    keys, found = _split_piece(body)
    records.update(zip(keys, found, strict=True))
    return size_of_all(keys, found)


def _split_piece(body: bytes) -> tuple[list[bytes], list[bytes]]:
    """Return the keys of a piece, and their records."""
    (count,) = _COUNT.unpack_from(body)
    lengths = struct.unpack_from(f"<{2 * count}I", body, _COUNT.size)
    ends = list(accumulate(lengths, initial=_COUNT.size + 8 * count))
    if ends[-1] != len(body):
        raise ValueError
    parts = [body[start:end] for start, end in pairwise(ends)]
    if not all(map(is_record, parts[count:])):
        raise ValueError
    return parts[:count], parts[count:]


def _decode_sessions(body: bytes) -> Iterator[tuple[int, SessionRecord]]:
    offset = 0
    while offset < len(body):
        session_id, last_active_ms, lowest_pending, count = _SESSION.unpack_from(body, offset)
        offset += _SESSION.size
        end = offset + count * _RESULT.size
        results = {
            sequence: Result(Status(status), value) for sequence, status, value in _RESULT.iter_unpack(body[offset:end])
        }
        if len(results) != count:
            raise ValueError
        yield session_id, SessionRecord(last_active_ms, lowest_pending, results)
        offset = end
