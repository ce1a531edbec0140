"""A state machine that takes the requests of etcd's API."""

from raftkv.common.protocol.operations import encode_operations
from raftkv.common.protocol.requests import put_operation
from raftkv.core.raft.types import Entry, EntryKind
from raftkv.core.state.hooks import NO_HOOKS
from raftkv.core.state.machine import StateMachine
from raftkv.core.state.term_settings import TermSettings, encode_settings
from raftkv.wire.etcd import rpc_pb2 as rpc

SETTINGS = TermSettings(bytes(16), 100, 10**6, 1000, 0, max_history_changes=100, max_history_bytes=1 << 20)


class Machine(StateMachine):
    """Applies operations as entries of their own."""

    def __init__(self, settings=SETTINGS, hooks=NO_HOOKS):
        super().__init__(hooks)
        self.enter(EntryKind.SETTINGS, encode_settings(settings))

    def enter(self, kind, payload, time_ms=0):
        return self.apply(Entry(self.applied_index + 1, 1, kind, payload, time_ms))

    def run(self, *operations):
        return self.enter(EntryKind.BATCH, encode_operations(operations, 0, 0))

    def write(self, key, value=b"", **fields):
        [result] = self.run(put_operation(rpc.PutRequest(key=key, value=value, **fields)))
        return result
