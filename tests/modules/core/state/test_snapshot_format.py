"""A snapshot holds the whole state, and a damaged one is refused."""

import struct
from dataclasses import replace

import google_crc32c
import pytest

from raftkv.core.raft.types import LogPosition
from raftkv.core.state import snapshot_format
from raftkv.core.state.etcd.leases import LeaseRecord
from raftkv.core.state.machine import StateMachine
from raftkv.core.state.snapshot_format import decode, encode
from raftkv.core.storage.interface import StorageError
from tests.modules.core.state.random_logs import random_log
from tests.support.long_tests import LONG, slow_test
from tests.support.machines import digest_of
from tests.support.snapshots import BytesSource
from tests.support.state_driver import DONE, Driver, delete, replayed, set_, set_if_absent


def saved(state, configuration=b""):
    return b"".join(encode(state, configuration))


def restored(content):
    machine = StateMachine()
    machine.restore(decode(BytesSource(content))[1])
    return machine


def some_state():
    driver = Driver()
    one, two = driver.open_session(), driver.open_session()
    driver.batch(*(set_(b"key-%d" % n, bytes(n), n + 1) for n in range(4)), session=one)
    driver.batch(set_(b"k", b"v" * 40, 1), delete(b"missing", 2), session=two)
    driver.time_ms = 600
    driver.batch(set_(b"key-2", b"again", 5), session=one, lowest_pending=3)
    return driver.machine.freeze()


# ---- what it holds ---------------------------------------------------------------------------------------------------


def test_restored_machine_equals_the_saved_one():
    for machine in (StateMachine(), *(replayed(random_log(seed, entries=100)) for seed in range(5))):
        copy = restored(saved(machine.freeze()))
        assert digest_of(copy) == digest_of(machine)
        assert len(copy) == len(machine)


def test_sessions_and_configuration_are_in_the_snapshot():
    """A retry after an installed snapshot must not be applied again."""
    driver = Driver()
    session = driver.open_session()
    assert driver.batch(set_if_absent(b"lock", b"mine", 1), session=session) == [DONE]
    meta, state = decode(BytesSource(saved(driver.machine.freeze(), b"the members")))
    assert meta.configuration == b"the members"
    driver.machine = StateMachine()
    driver.machine.restore(state)
    assert driver.batch(set_if_absent(b"lock", b"mine", 1), session=session) == [DONE]
    assert driver.machine.revision == 1


def test_metadata_name_the_last_entry():
    state = some_state()
    meta, _ = decode(BytesSource(saved(state)))
    assert meta.last == LogPosition(state.applied_term, state.applied_index)
    assert meta.time_ms == 600


def test_pieces_have_a_bounded_size():
    driver = Driver()
    driver.batch(*(set_(b"key-%d" % n, b"x" * 100) for n in range(5000)))
    driver.batch(*(set_(b"large-%d" % n, b"x" * 200_000) for n in range(5)))
    pieces = list(encode(driver.machine.freeze(), b""))
    assert len(pieces) > 5
    assert max(map(len, pieces)) < (256 << 10) + 200_000 + 1000


@slow_test
def test_many_leases_are_one_frame_in_small_pieces():
    """Earlier versions read only one frame with leases."""
    leases = {n: LeaseRecord(60, {b"key-%d" % n}) for n in range(1, 10_000)}
    leases |= {n: LeaseRecord(60) for n in range(10_000, 20_000)}
    leases[20_000] = LeaseRecord(60, {b"%d" % n for n in range(50_000)})
    state = StateMachine().freeze()
    state = replace(state, leases=leases, settings=replace(state.settings, max_history_changes=1))
    pieces = list(encode(state, b""))
    assert max(map(len, pieces)) < 256 << 10
    source = BytesSource(b"".join(pieces))
    assert [kind for kind, _, _ in snapshot_format._read_frames(source)].count(snapshot_format._LEASES) == 1
    assert decode(source)[1].leases == leases


@pytest.mark.parametrize("size", [0, (128 << 10) - 1, 128 << 10, (128 << 10) + 1, (1 << 20) + 1])
def test_value_of_any_size_is_restored(size):
    driver = Driver()
    driver.batch(set_(b"before", b"1"), set_(b"large", b"x" * size), set_(b"after", b"2"))
    copy = restored(saved(driver.machine.freeze()))
    assert [copy.get(key) for key in (b"before", b"large", b"after")] == [b"1", b"x" * size, b"2"]


# ---- damage ----------------------------------------------------------------------------------------------------------

EVERY = 1 if LONG else 3
"""Every third byte will do for a quick run."""


def assert_refused(content, message=r"^snapshot-7: damaged at byte \d+: [^\n]*$"):
    with pytest.raises(StorageError, match=message):
        decode(BytesSource(content))


def test_flipped_bit_is_refused():
    content = saved(some_state(), b"configuration")
    for offset in range(0, len(content), EVERY):
        damaged = bytearray(content)
        damaged[offset] ^= 1 << offset % 8
        assert_refused(bytes(damaged))


def test_truncated_or_extended_snapshot_is_refused():
    content = saved(some_state(), b"configuration")
    for length in range(0, len(content), EVERY):
        assert_refused(content[:length])
    for added in (b"\0", content[-40:], bytes(100)):
        assert_refused(content + added)


def test_missing_repeated_or_exchanged_piece_is_refused():
    driver = Driver()
    driver.batch(*(set_(b"key-%04d" % n, b"x" * 100) for n in range(1700)))
    start, header, *rest = encode(driver.machine.freeze(), b"")
    one, two, three, trailer = rest
    assert len(one) == len(two)
    for pieces in (
        (header, two, one, three, trailer),
        (header, one, one, three, trailer),
        (header, one, three, trailer),
        (one, two, three, trailer),
        (header, one, two, three),
        (header, trailer),
        (header, header, one, two, three, trailer),
    ):
        assert_refused(start + b"".join(pieces))


def test_later_format_is_refused(monkeypatch):
    known = snapshot_format.FORMAT_VERSION
    monkeypatch.setattr(snapshot_format, "FORMAT_VERSION", known + 1)
    content = saved(replace(some_state(), has_renewals=True, cluster_version=10))  # else it has an earlier format
    monkeypatch.undo()
    what = rf"format {known + 1}, known here are formats 1 to {known}"
    assert_refused(content, rf"snapshot-7: written by another version \({what}\); run that version")


def test_valid_frames_with_invalid_content_are_refused():
    start = next(encode(StateMachine().freeze(), b""))

    def framed(*frames):
        content = start
        for kind, body in frames:
            checksum = google_crc32c.extend(google_crc32c.value(struct.pack("<BQ", kind, len(content))), body)
            content += struct.pack("<BII", kind, len(body), checksum) + body
        return content

    header = b"".join(encode(StateMachine().freeze(), b""))[len(start) + 9 :].partition(b"}")[0] + b"}"
    trailer = b'{"records": 0, "sessions": 0}'
    assert digest_of(restored(framed((1, header), (4, trailer)))) == digest_of(StateMachine())
    for frames in (
        [(1, b"no JSON"), (4, trailer)],
        [(1, b"{}"), (4, trailer)],
        [(1, b"[]"), (4, trailer)],
        [(1, header.replace(b"[0, 0]", b"[0]")), (4, trailer)],
        [(1, header.replace(b"[0, 0]", b'["0", 0]')), (4, trailer)],
        [(1, header), (2, struct.pack("<3I", 1, 1, 1) + b"kv"), (4, b'{"records": 1, "sessions": 0}')],
        [(1, header), (7, b"1"), (4, trailer)],
        [(1, header), (4, b'{"records": 1, "sessions": 0}')],
        [(1, header), (2, b"\x01\0\0\0"), (4, trailer)],
        [(1, header), (2, struct.pack("<3I", 1, 1, 1) + b"xyz"), (4, trailer)],
        [(1, header), (3, b"too short for one"), (4, trailer)],
        [(1, header), (3, struct.pack("<QQQI", 1, 1, 1, 2) + struct.pack("<QBQ", 1, 0, 0)), (4, trailer)],
        [(1, header), (3, struct.pack("<QQQI", 1, 1, 1, 1) + struct.pack("<QBQ", 1, 99, 0)), (4, trailer)],
        [(1, header), (9, b"")],
        [],
    ):
        assert_refused(framed(*frames), "damaged")
