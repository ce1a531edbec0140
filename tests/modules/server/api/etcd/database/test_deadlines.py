"""Deadlines, orders and pauses in a snapshot of etcd's format."""

import lzma
from pathlib import Path

import pytest

from raftkv.common.protocol.operations import Code
from raftkv.core.raft.types import EntryKind
from raftkv.core.state.deadlines.clock import ClockEntry
from raftkv.server.api.etcd.database.bolt_file import encode_database
from raftkv.server.api.etcd.database.contents import copy_at
from raftkv.server.api.etcd.database.reading import read_database
from raftkv.server.api.etcd.maintenance import _buckets_of
from tests.support.request_machine import SETTINGS
from tests.support.snapshots import BytesSource
from tests.support.workers import Workplace


def snapshot(version=9, **buckets):
    """It is made when the key has 40 of its 100 seconds left."""
    machine = Workplace(version)
    machine.do(Code.SET_WITH_TTL, b"v", name=b"k", ttl=100)
    machine.enter(EntryKind.SETTINGS, ClockEntry((0, 0)).encode(), 60_000)
    contents, others = copy_at(machine, machine.revision), {name.encode(): items for name, items in buckets.items()}
    return b"".join(encode_database(lambda: {**_buckets_of(contents), **others})[1])


def sample(version):
    """What `snapshot` returned in the first release with this version."""
    return lzma.decompress((Path(__file__).with_name("samples") / f"deadlines-{version}.db.xz").read_bytes())


def restored(file):
    machine = Workplace(9)
    machine.restore(read_database(BytesSource(file), SETTINGS, b"key", lambda *_: None).state)
    return machine.restored()


@pytest.mark.parametrize(("gap_ms", "value"), [(39_999, b"v"), (40_000, None)])
@pytest.mark.parametrize(("source", "version"), [(snapshot, 9), (snapshot, 10), (sample, 10)])
def test_time_since_the_snapshot_counts(source, version, gap_ms, value):
    machine = restored(source(version))
    assert machine.cluster_version == version
    machine.enter(EntryKind.NO_OP, b"")
    machine.enter(EntryKind.SETTINGS, ClockEntry((gap_ms, gap_ms)).encode())
    assert machine.get(b"k") == value


def test_orders_and_pauses_count_before_a_leader_has_raised_the_version():
    machine = Workplace(11)
    for id in b"z", b"a":
        machine.do(Code.PUT_ORDERED_JOB, tail=id + b"anna", id_bytes=1)
    machine.do(Code.PAUSE_QUEUE, pauses=1)
    contents = copy_at(machine, machine.revision)
    machine = restored(b"".join(encode_database(lambda: _buckets_of(contents))[1]))
    assert machine.take(lease=1) is None
    machine.do(Code.PAUSE_QUEUE)
    assert (machine.take(lease=1)[0].id, machine.take(lease=2)) == (b"z", None)


def test_database_that_etcd_has_served_has_leases_with_the_time_that_was_left():
    machine = restored(snapshot(cluster=[(b"clusterVersion", b"3.5.0")]))
    assert [(lease.ttl, lease.keys) for lease in machine.leases.values()] == [(40, {b"k"})]
