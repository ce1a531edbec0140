"""Carries out transactions of etcd's API: comparisons, and then the operations of one of two branches."""

import operator
from collections.abc import Callable
from typing import Any, Final

from raftkv.common.protocol.operations import FOR_PINGS
from raftkv.common.protocol.revisions import from_etcd, to_etcd
from raftkv.core.state.etcd.ranges import RangeCopy, keys_in, require_readable, require_sort_target
from raftkv.core.state.etcd.responses import LargeResponse, RangeReader
from raftkv.core.state.etcd.writes import check_puts, delete_keys, put_key
from raftkv.core.state.pauses import in_pieces, let_others_run
from raftkv.core.state.record import (
    FLAGS_AT,
    VALUE_AT,
    lease_of,
    mod_revision_of,
    unpack_head,
    value_size_of,
    version_of,
)
from raftkv.core.state.store import Store
from raftkv.wire.etcd import rpc_pb2 as rpc


def transact(store: Store | RangeCopy, request: rpc.TxnRequest, reads: bool = True) -> rpc.TxnResponse | LargeResponse:
    """Carry out a transaction. All comparisons, even in nested transactions, are evaluated before the first write.
    Without `reads`, the response lacks what the transaction reads, but its effect is the same. Only a
    transaction without writes may be given a RangeCopy."""
    transaction = _Transaction(store, reads)
    branch = transaction.choose(request)
    if transaction.puts:
        check_puts(transaction.writable, transaction.puts, min(request.reserve, FOR_PINGS))
        # The transaction may delete a key and put it again: `_Writes` in checks.py does not refuse this if the deleted
        # range has no end. `Replica.read_without_lock` reads without the replica's lock, so it might miss the key in
        # between. It discards its result if this number has changed.
        transaction.writable.transaction_count += 1
    for revision in transaction.old_revisions:
        require_readable(store, from_etcd(revision))
    response = rpc.TxnResponse()
    transaction.run(branch, response)
    if transaction.has_written:
        transaction.writable.revision = transaction.revision
    return response if transaction.reader is None else transaction.reader.complete(response)


_Branch = tuple[bool, list[Any]]
"""Whether all comparisons hold, and what will run: requests, and a `_Branch` for each nested transaction."""


class _Transaction:
    """Runs the operations of one transaction. Each sees the writes of those before it, and all share a revision."""

    def __init__(self, store: Store | RangeCopy, reads: bool) -> None:
        self.revision = store.revision + 1
        self.has_written = False
        self.puts: list[rpc.PutRequest] = []
        self.old_revisions: list[int] = []
        """The revisions that the chosen reads ask for."""
        self.reader: RangeReader | None = None
        self._store = store
        self._reads = reads

    @property
    def writable(self) -> Store:
        assert isinstance(self._store, Store), "a copy is only read"
        return self._store

    def choose(self, request: rpc.TxnRequest) -> _Branch:
        holds = all(_compare(self._store, compare) for compare in request.compare)
        steps: list[Any] = []
        for op in request.success if holds else request.failure:
            kind = op.WhichOneof("request")
            if kind == "request_put":
                self.puts.append(op.request_put)
                steps.append(self.puts[-1])
            elif kind == "request_range":
                steps.append(op.request_range)
                if steps[-1].revision:
                    self.old_revisions.append(steps[-1].revision)
            else:
                steps.append(self.choose(op.request_txn) if kind == "request_txn" else op.request_delete_range)
        return holds, steps

    def run(self, branch: _Branch, response: rpc.TxnResponse) -> None:
        """Run the operations of the chosen branch. This fills `response` in place, since creating a message and copying
        it takes longer than the operation itself."""
        response.succeeded, steps = branch
        for step in steps:
            op_response = response.responses.add()
            if isinstance(step, rpc.PutRequest):
                written = op_response.response_put
                put_key(self.writable, step, self.revision, written)
                self.has_written = True
                written.header.revision = self._header_revision()
            elif isinstance(step, rpc.RangeRequest):
                if self._reads:
                    self.reader = self.reader or RangeReader()
                    op_response.response_range.CopyFrom(self.reader.read(self._store, step))
                    op_response.response_range.header.revision = self._header_revision()
                else:
                    require_sort_target(step)
            elif isinstance(step, rpc.DeleteRangeRequest):
                deleted = op_response.response_delete_range
                self.reader = self.reader or RangeReader()
                delete_keys(self.writable, step, self.revision, deleted, self.reader, self.puts)
                self.has_written = self.has_written or deleted.deleted > 0
                deleted.header.revision = self._header_revision()
            else:
                self.run(step, op_response.response_txn)
                op_response.response_txn.header.SetInParent()

    def _header_revision(self) -> int:
        """The revision in the header of an operation's response, in etcd's numbering, which is one higher than the
        store's. After the transaction's first write, it is the new revision."""
        return to_etcd(self.revision if self.has_written else self._store.revision)


_COMPARISONS: Final[dict[int, Callable[[Any, Any], bool]]] = {
    rpc.Compare.EQUAL: operator.eq,
    rpc.Compare.GREATER: operator.gt,
    rpc.Compare.LESS: operator.lt,
    rpc.Compare.NOT_EQUAL: operator.ne,
}


def _compare(store: Store | RangeCopy, compare: rpc.Compare) -> bool:
    if not compare.range_end:
        return _holds(store.find(compare.key), compare)
    keys = keys_in(store, compare.key, compare.range_end)
    pause = store.pause if isinstance(store, Store) else let_others_run
    for some in in_pieces(keys, pause):
        records = [store.find(key) for key in some]
        if compare.target == rpc.Compare.LEASE:  # keys without a lease all compare like a missing key
            leased = [record for record in records if record is not None and record[FLAGS_AT] >= 0x80]
            records = [*leased, None] if len(leased) < len(records) else records
        if not all(_holds(record, compare) for record in records):
            return False
    return bool(keys) or _holds(None, compare)


def _holds(record: bytes | None, compare: rpc.Compare) -> bool:
    """Whether a comparison holds for one key. `record` is None for a key that does not exist. Then all its numbers are
    0, and no comparison of its value holds. etcd's revisions are one higher than those of a record."""
    actual: bytes | int
    given: bytes | int
    if compare.target == rpc.Compare.VALUE:
        if record is None:
            return False
        given = compare.value
        # One byte more than is given decides the comparison, so a large value need not be copied.
        actual = record[VALUE_AT : VALUE_AT + min(value_size_of(record), len(given) + 1)]
    elif compare.target == rpc.Compare.MOD:
        actual, given = 0 if record is None else to_etcd(mod_revision_of(record)), compare.mod_revision
    elif compare.target == rpc.Compare.CREATE:
        actual, given = 0 if record is None else to_etcd(unpack_head(record)[0]), compare.create_revision
    elif compare.target == rpc.Compare.LEASE:
        actual, given = 0 if record is None else lease_of(record), compare.lease
    else:
        actual, given = 0 if record is None else version_of(record), compare.version
    comparison = _COMPARISONS.get(compare.result)
    return comparison is None or comparison(actual, given)
