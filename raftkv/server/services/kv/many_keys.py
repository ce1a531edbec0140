"""Reads named keys at a revision, so that a client can read any number of keys atomically, in steps."""

from typing import NamedTuple

from raftkv.common.protocol.operations import FOUND, MISSING
from raftkv.common.protocol.revisions import from_etcd, to_etcd
from raftkv.core.state.etcd.ranges import require_readable
from raftkv.core.state.history import History
from raftkv.core.state.machine import StateMachine
from raftkv.core.state.pauses import let_others_run
from raftkv.core.state.record import value_of
from raftkv.server.services.auth.callers import Caller
from raftkv.server.services.host import RunInBackground
from raftkv.server.services.requests.proposer import Proposer
from raftkv.server.services.steps import Steps, in_background, stepwise
from raftkv.wire import raft_pb2 as wire


class _Copy(NamedTuple):
    """What a read takes while it holds the replica's lock."""

    revision: int
    """The revision to read."""
    records: list[bytes | None]
    """The current record of each key."""
    history: History | None
    """A copy of the history; None if the revision is the current one."""


class ManyKeys:
    """Serves the call "GetMany"."""

    def __init__(self, proposer: Proposer, run_in_background: RunInBackground, max_keys: int, max_bytes: int) -> None:
        """A response covers at most `max_keys` keys, and `max_bytes` of values."""
        self._max_bytes = max_bytes
        self._proposer = proposer
        self._run_in_background = run_in_background
        self._max_keys = max_keys

    @stepwise
    def read(self, request: wire.GetManyRequest, caller: Caller) -> Steps[object]:
        keys = request.keys[: self._max_keys]

        def copy(machine: StateMachine) -> _Copy:
            revision = from_etcd(request.revision) if request.revision > 0 else machine.revision
            require_readable(machine, revision)
            history = machine.history.copy() if revision < machine.revision else None
            return _Copy(revision, [*map(machine.find, keys)], history)

        revision, records, history = yield lambda done: self._proposer.read(copy, caller, done, keys=keys)
        yield in_background(self._run_in_background)
        if history is not None and (earlier := _records_before_changes(history, revision, {*keys})):
            records = [earlier.get(key, record) for key, record in zip(keys, records, strict=True)]
        return _response(revision, records, self._max_bytes)


def _records_before_changes(history: History, revision: int, keys: set[bytes]) -> dict[bytes, bytes | None]:
    """Return the record at the revision for each of the keys that has changed since. This takes one pass over the
    later changes, whereas `History.record_at` would take one for each missing key."""
    records: dict[bytes, bytes | None] = {}
    for changed, _, previous in history.columns(history.position_of(revision + 1), len(history)):
        if not keys.isdisjoint(changed):
            for key, record in zip(changed, previous, strict=True):
                if key in keys:
                    records.setdefault(key, record)
        let_others_run()
    return records


def _response(revision: int, records: list[bytes | None], max_bytes: int) -> wire.GetManyResponse:
    """Build the response. It leaves out the last records if the values would exceed `max_bytes`."""
    found = bytearray()
    values: list[bytes] = []
    size = 0
    for record in records:
        if record is not None:
            size += len(record)
            if size > max_bytes and values:
                break
            values.append(value_of(record))
        found.append(MISSING if record is None else FOUND)
    return wire.GetManyResponse(revision=to_etcd(revision), found=bytes(found), values=values)
