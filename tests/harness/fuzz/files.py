"""The files of a data directory, and the payloads of log entries. The first byte chooses the format.

Mutations would hardly ever get past a checksum, so the inputs have none, and this module adds the right ones. A decoder
has to refuse its input with its own error, or return something that the node can use and write again.
"""

import struct
from contextlib import suppress

import google_crc32c

from raftkv.common.protocol.operations import Code, Operation, encode_operations
from raftkv.common.protocol.requests import RequestKind, put_operation, request_operation
from raftkv.core.raft.configuration import MalformedConfiguration, decode_configuration, encode_configuration
from raftkv.core.raft.types import Configuration, Entry, EntryKind, HardState, LogPosition, SnapshotMeta
from raftkv.core.state import snapshot_format
from raftkv.core.state.auth.auth import Auth, AuthRole, User
from raftkv.core.state.machine import StateMachine
from raftkv.core.state.term_settings import encode_settings
from raftkv.core.storage import metadata, segment_format
from raftkv.core.storage.interface import Identity, StorageError
from raftkv.wire.etcd import rpc_pb2 as rpc
from tests.harness.fuzz.parts import join, split
from tests.support.machines import decode_record, digest_of
from tests.support.request_machine import SETTINGS, Machine
from tests.support.snapshots import BytesSource

_SEGMENT = segment_format.SegmentHeader(1, bytes(16), 1, LogPosition(0, 0))
_CONFIGURATION = Configuration(frozenset({1, 2}), frozenset({3}), {1: "a:1"}, {3: 7}, {3: b"disk"})
_WRITES = [
    request_operation(RequestKind.LEASE_GRANT, rpc.LeaseGrantRequest(ID=5, TTL=60)),
    put_operation(rpc.PutRequest(key=b"a", value=b"1", lease=5)),
    Operation(Code.SET, b"b", b"2", sequence=1),
    Operation(Code.COMPARE_AND_SET, b"b", b"3", b"2", sequence=2),
    request_operation(RequestKind.DELETE_RANGE, rpc.DeleteRangeRequest(key=b"b", range_end=b"c")),
]


def examples() -> list[bytes]:
    snapshot = SnapshotMeta(LogPosition(2, 9), 1000, b"members")
    identity = Identity(1, {1: "a:1"}, bytes(16), bytes(16), "a:1", 3, {1: "b:1"}, {2: (0, bytes(16))})
    entries = [Entry(1, 1, EntryKind.NO_OP, b""), Entry(2, 1, EntryKind.CONFIGURATION, b"payload", 5)]
    header, encoded = segment_format.encode_frame(_SEGMENT, 0, 1, 0, entries)
    found = {
        _check_snapshot: [_frames_of(StateMachine()), _frames_of(_machine_with_everything())],
        _check_metadata: [
            _unsealed(metadata.encode_metadata(metadata.Metadata(HardState(2, 1), 3, snapshot=snapshot)))
        ],
        _check_identity: [_unsealed(metadata.encode_identity(identity))],
        _check_batch: [b"\2" + encoded[-header.body_bytes :]],
        _check_segment_header: [_SEGMENT.encode()[:-4]],
        _check_configuration: [encode_configuration(_CONFIGURATION)],
        _check_entry: [
            bytes([EntryKind.BATCH]) + encode_operations(_WRITES, 0, 0),
            bytes([EntryKind.CHECKED]) + struct.pack("<Q", 1) + encode_operations(_WRITES, 0, 0),
            bytes([EntryKind.SETTINGS]) + encode_settings(SETTINGS),
            bytes([EntryKind.TEXT]) + b"CAS a 1 2",
        ],
    }
    return [bytes([_FORMATS.index(format)]) + data for format, inputs in found.items() for data in inputs]


def check(data: bytes) -> None:
    if len(data) > 1:
        _FORMATS[data[0] % len(_FORMATS)](data[1:])


# ---- snapshots -------------------------------------------------------------------------------------------------------


def _machine_with_everything() -> StateMachine:
    machine = Machine()
    [opened] = machine.run(Operation(Code.OPEN_SESSION))
    machine.run(*_WRITES[:2])
    machine.enter(EntryKind.BATCH, encode_operations(_WRITES[2:4], opened.value, 0))
    machine.alarms = {(1, rpc.NOSPACE)}
    machine.auth = Auth(False, 3, b"key", {"u": User(b"hash", frozenset("r"))}, {"r": AuthRole({(b"a", b"b"): 2})}, 2)
    return machine


def _saved(machine: StateMachine) -> BytesSource:
    return BytesSource(b"".join(snapshot_format.encode(machine.freeze(), b"members")))


def _frames_of(machine: StateMachine) -> bytes:
    return join(*(bytes([kind]) + body for kind, _, body in snapshot_format._read_frames(_saved(machine))))


def _check_snapshot(data: bytes) -> None:
    content = b"RAFTSNAP" + struct.pack("<I", snapshot_format.FORMAT_VERSION)
    content += struct.pack("<I", google_crc32c.value(content))
    for part in filter(None, split(data)):
        kind, body = part[0], part[1:]
        checksum = google_crc32c.value(struct.pack("<BQ", kind, len(content)) + body)
        content += struct.pack("<BII", kind, len(body), checksum) + body
    with suppress(StorageError):
        snapshot_format.check(BytesSource(content))
    try:
        meta, state = snapshot_format.decode(BytesSource(content))
    except StorageError:
        return
    assert snapshot_format.check(BytesSource(content)).meta == meta
    _require_numbers(meta.last.index, meta.last.term, meta.time_ms, state.revision, state.history.compacted)
    _require_numbers(state.auth.revision, state.auth.restricted_at)
    changed = (record for _, *records in state.history.changes(0) for record in records if record is not None)
    for record in (*state.records.values(), *changed):
        decode_record(record)
    for user in state.auth.users:
        state.auth.rights(user)
    machine = StateMachine()
    machine.restore(state)
    _require_same_after_saving(machine)


def _require_same_after_saving(machine: StateMachine) -> None:
    digest, copy = digest_of(machine), StateMachine()
    copy.restore(snapshot_format.decode(_saved(machine))[1])
    assert digest_of(copy) == digest


def _require_numbers(*values: object) -> None:
    assert all(type(value) is int for value in values), values


# ---- the small files -------------------------------------------------------------------------------------------------


def _unsealed(content: bytes) -> bytes:
    return content[: content.rindex(b"crc32c ")]


def _sealed(content: bytes) -> bytes:
    return content + b"crc32c %08x\n" % google_crc32c.value(content)


def _check_metadata(data: bytes) -> None:
    try:
        found = metadata.decode_metadata(_sealed(data), "metadata")
    except StorageError:
        return
    _require_numbers(found.hard_state.term, found.segments, found.first_segment, found.previous.index)
    assert metadata.decode_metadata(metadata.encode_metadata(found), "metadata") == found


def _check_identity(data: bytes) -> None:
    try:
        found = metadata.decode_identity(_sealed(data), "identity")
    except StorageError:
        return
    _require_numbers(found.member_id, found.joined)
    assert all(type(address) is str for address in (found.address, *found.members.values()))
    assert metadata.decode_identity(metadata.encode_identity(found), "identity") == found


# ---- the log ---------------------------------------------------------------------------------------------------------


def _check_segment_header(data: bytes) -> None:
    content = data + struct.pack("<I", google_crc32c.value(data))
    with suppress(StorageError):
        assert content.startswith(segment_format.decode_segment_header(content, "log-1").encode())


def _check_batch(data: bytes) -> None:
    count, body = data[0], data[1:]
    fields = struct.pack("<IIIQQQ", google_crc32c.value(body), len(body), count, 1, 0, 1)
    content = b"\xf5RKV" + struct.pack("<I", segment_format._header_checksum(_SEGMENT, 0, fields)) + fields + body
    frame = segment_format.decode_frame(content, _SEGMENT, 0, 0)
    if segment_format.has_valid_entries(*frame):
        entries = segment_format.decode_entries(*frame)
        assert segment_format.terms_of(*frame) == [entry.term for entry in entries]
        assert segment_format.encode_frame(_SEGMENT, 0, 1, 0, entries)[1] == content


def _check_configuration(data: bytes) -> None:
    try:
        found = decode_configuration(data)
    except MalformedConfiguration:
        return
    assert decode_configuration(encode_configuration(found)) == found


def _check_entry(data: bytes) -> None:
    """The state machine applies any entry without an exception."""
    machine = Machine()
    machine.run(*_WRITES[:3])
    kinds = {int(kind): kind for kind in EntryKind}
    machine.enter(kinds.get(data[0], EntryKind.BATCH), data[1:])
    _require_same_after_saving(machine)


_FORMATS = [
    *(_check_snapshot, _check_metadata, _check_identity, _check_segment_header, _check_batch),
    *(_check_configuration, _check_entry),
]
