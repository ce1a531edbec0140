"""The changes that a snapshot in etcd's database format contains, and their order."""

import hashlib
import random
import tempfile
from dataclasses import replace
from types import SimpleNamespace
from unittest.mock import Mock

import pytest

from raftkv.common.protocol.operations import Code, Operation
from raftkv.common.protocol.requests import RequestKind, request_operation
from raftkv.common.rpc.errors import RpcError
from raftkv.core.state.auth.auth import AuthRole
from raftkv.server.api.etcd.database.bolt_file import MAX_KEY_BYTES, Database
from raftkv.server.api.etcd.database.contents import changes_in, copy_at
from raftkv.server.api.etcd.maintenance import Maintenance
from raftkv.wire.etcd import kv_pb2 as kv
from raftkv.wire.etcd import rpc_pb2 as rpc
from tests.support.fake_host import LIMITS
from tests.support.request_machine import Machine
from tests.support.snapshots import BytesSource


def test_compacted_changes_come_in_the_order_of_their_revisions():
    draw, machine = random.Random(1), Machine()
    numbers = draw.sample(range(5000), 5000)
    for first in range(0, 5000, 100):
        machine.run(*(Operation(Code.SET, b"%d" % number) for number in numbers[first : first + 100]))
    last = machine.revision
    machine.run(request_operation(RequestKind.COMPACT, rpc.CompactionRequest(revision=last + 1)))
    machine.write(b"later")
    found = list(changes_in(copy_at(machine, machine.revision)))
    names = [name for name, _ in found]
    assert names == sorted(names)
    assert [kv.KeyValue.FromString(value).key for _, value in found] == [b"%d" % n for n in numbers] + [b"later"]


def test_snapshot_has_the_deletions_of_the_compacted_revision_but_a_hash_does_not():
    machine = Machine()
    machine.write(b"gone")
    machine.write(b"kept")
    changes = [rpc.RequestOp(request_put={"key": b"new"}), rpc.RequestOp(request_delete_range={"key": b"gone"})]
    machine.run(request_operation(RequestKind.TXN, rpc.TxnRequest(success=changes)))
    machine.run(request_operation(RequestKind.COMPACT, rpc.CompactionRequest(revision=machine.revision + 1)))

    def keys(has_overwritten):
        found = changes_in(copy_at(machine, machine.revision), has_overwritten)
        return [(kv.KeyValue.FromString(value).key, name.endswith(b"t")) for name, value in found]

    assert keys(True) == [(b"kept", False), (b"new", False), (b"gone", True)]
    assert keys(False) == [(b"kept", False), (b"new", False)]
    machine.history.clear(machine.revision)
    assert keys(True) == keys(False)


def test_snapshot_with_a_name_that_etcd_cannot_store_is_refused():
    machine = Machine()
    machine.auth = replace(machine.auth, roles={"r" * (MAX_KEY_BYTES + 1): AuthRole()})
    with pytest.raises(RpcError, match="name of a user or role"):
        next(Maintenance(Mock(read_locally=lambda read: read(machine))).snapshot())


def test_snapshot_of_a_replica_that_does_not_respond_fails_instead_of_being_empty():
    with pytest.raises(RpcError, match="timed out"):
        next(Maintenance(Mock(read_locally=lambda read: None)).snapshot())


def test_snapshot_needs_no_temporary_file_and_announces_its_size(monkeypatch, tmp_path):
    monkeypatch.setattr(tempfile, "tempdir", str(tmp_path / "missing"))
    machine, proposer = Machine(), SimpleNamespace(header=lambda revision: None)
    for number in range(90):
        machine.write(b"%d" % number, bytes(9000))
    server = Mock(proposer=proposer, limits=LIMITS, read_locally=lambda read: read(machine))
    *pieces, last = Maintenance(server).snapshot()
    data = b"".join(piece.blob for piece in pieces)
    assert (len(pieces[0].blob) + pieces[0].remaining_bytes, pieces[-1].remaining_bytes) == (len(data), 0)
    assert last.blob == hashlib.sha256(data).digest()
    assert len([*Database(BytesSource(data)).items(b"key")]) == 90
