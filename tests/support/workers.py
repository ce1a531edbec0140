"""The operations of times to live, locks and queues, as a client encodes them."""

import struct
from dataclasses import replace

from raftkv.common.protocol.operations import OPERATIONS, Code, Operation
from raftkv.common.protocol.queue_keys import decode_job
from raftkv.common.protocol.requests import RequestKind, request_operation
from raftkv.core.raft.types import EntryKind
from raftkv.core.state.snapshot_format import decode, encode
from raftkv.core.state.term_settings import encode_version
from raftkv.wire.etcd import rpc_pb2 as rpc
from tests.support.request_machine import SETTINGS, Machine

NAME = b"q"


def operation(code, value=b"", tail=b"", name=NAME, **numbers):
    """The numbers that are not given are 0."""
    expected = b"".join(struct.pack("<q", numbers.pop(each, 0)) for each in OPERATIONS[code].layout.numbers)
    assert not numbers
    return Operation(code, name, value, expected + tail)


class _Snapshot:
    name = "snapshot"

    def __init__(self, data):
        self._data, self.size = data, len(data)

    def read(self, offset, length):
        return self._data[offset : offset + length]


class Workplace(Machine):
    """A state machine with a method for what a worker does. A lease that does not exist yet is granted."""

    def __init__(self, version=8, **settings):
        super().__init__(replace(SETTINGS, **settings))
        self.enter(EntryKind.SETTINGS, encode_version(version))

    def do(self, code, *arguments, **numbers):
        if code in (Code.LOCK, Code.LOCK_SHARED, Code.TAKE_JOB, Code.TAKE_ANY_JOB, Code.TAKE_JOB_BY_PREFIX):
            numbers.setdefault("ttl", 0 if numbers["lease"] in self.leases else 10)
        [result] = self.run(operation(code, *arguments, **numbers))
        return result

    def put_jobs(self, *ids, delay=0):
        return [self.do(Code.PUT_JOB, b"value of " + id, id, delay=delay).status for id in ids]

    def take(self, lease, **numbers):
        """Returns the job and the revision, or None."""
        result = self.do(Code.TAKE_JOB, lease=lease, **numbers)
        return result.response and (decode_job(result.response), result.value)

    def revoke(self, lease):
        self.run(request_operation(RequestKind.LEASE_REVOKE, rpc.LeaseRevokeRequest(ID=lease)))

    def restored(self):
        """Another member, which has installed a snapshot of this one."""
        data = b"".join(encode(self.freeze(), b""))
        self.thaw()
        while not self.can_freeze:
            self.merge(1000)
        other = Workplace()
        other.restore(decode(_Snapshot(data))[1])
        return other
