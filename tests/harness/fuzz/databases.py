"""etcd's database. The input has no hash, as a member's own file, and this module corrects the meta pages' checksums.

The reader has to refuse its input with its own error, or return a state that a node can load and use.
"""

import struct
from contextlib import suppress
from unittest.mock import patch

from raftkv.core.state.auth.auth import Auth, AuthRole, User
from raftkv.core.state.etcd.leases import LeaseRecord
from raftkv.core.state.machine import StateMachine
from raftkv.core.state.snapshot_format import decode, encode
from raftkv.core.storage.interface import StorageError
from raftkv.server.api.etcd.database import bolt_file
from raftkv.server.api.etcd.database.auth_buckets import auth_buckets
from raftkv.server.api.etcd.database.contents import changes_in, copy_at, encode_revision
from raftkv.server.api.etcd.database.reading import read_database
from raftkv.wire.etcd import rpc_pb2 as rpc
from tests.support.request_machine import SETTINGS
from tests.support.snapshots import BytesSource

_PAGE_BYTES = 512
"""The smallest size, so that most mutations hit bytes in use."""


def examples() -> list[bytes]:
    machine = StateMachine()
    machine.leases[5] = LeaseRecord(60)
    for number in range(24):
        machine.revision += 1
        if number % 5 == 4:
            machine.delete_all([b"k%d" % ((number - 1) % 3)], machine.revision)
        else:
            machine.put(b"k%d" % (number % 3), b"v" * (600 if number == 7 else 1), number % 2 * 5, machine.revision)
    auth = Auth(True, 3, b"", {"u": User(b"hash", frozenset("r"))}, {"r": AuthRole({(b"a", b"b"): 2})})
    buckets = {
        b"key": [*changes_in(copy_at(machine, machine.revision))],
        b"meta": [(b"finishedCompactRev", encode_revision(6))],
        b"lease": [(struct.pack(">q", 5), rpc.LeaseGrantRequest(TTL=5, ID=60).SerializeToString())],
        **auth_buckets(auth),
    }
    with patch.object(bolt_file, "PAGE_BYTES", _PAGE_BYTES):
        return [b"".join(bolt_file.encode_database(lambda: buckets)[1])]


def check(data: bytes) -> None:
    pages = bytearray(data + bytes(-len(data) % _PAGE_BYTES or _PAGE_BYTES))
    for meta in range(16, min(len(pages), 2 * _PAGE_BYTES), _PAGE_BYTES):
        struct.pack_into("<Q", pages, meta + 56, bolt_file._fnv_1a(pages[meta : meta + 56]))
    state = None
    with suppress(StorageError):
        state, _ = read_database(BytesSource(bytes(pages)), SETTINGS, b"key", lambda *_: None)
    if state is not None:
        _use(decode(BytesSource(b"".join(encode(state, b""))))[1])


def _use(state) -> None:
    machine = StateMachine()
    machine.restore(state)
    assert all(map(machine.auth.rights, machine.auth.users))
    names = [name for name, _ in changes_in(copy_at(machine, machine.revision), has_overwritten=True)]
    assert names == sorted(names)
    for key in machine.all_keys():
        machine.delete_all([key], machine.revision + 1)
    assert machine.state_bytes == 0
    assert not any(lease.keys for lease in machine.leases.values())
