"""A client that puts, deletes, reads, transacts and compacts."""

from collections.abc import Callable, Sequence
from typing import Any

from raftkv.wire.etcd import rpc_pb2 as rpc
from tests.harness.linearizability.etcd import observe
from tests.harness.linearizability.history import Call, Kind, Recorder
from tests.harness.simulation.etcd.clients import ALL_KEYS, KEYS, KV, Client, on_one_line
from tests.harness.simulation.etcd.model import Transaction, without_headers
from tests.harness.simulation.world import Violation
from tests.support.machines import Record


class Writer(Client):
    """Puts, deletes, reads, transacts and compacts, one call after the other."""

    _is_busy = False
    _count = 0

    def __init__(self, *arguments: Any) -> None:
        super().__init__(*arguments)
        self.history = Recorder(clock=lambda: self._world.now)
        """All writers get the same."""
        self._in_doubt: list[tuple[Call, Any]] = []
        """Requests without a response."""

    def settle(self) -> None:
        """At the end of the run: complete the history by what the requests without a response have written, if they
        were carried out."""
        for call, request in self._in_doubt:
            if isinstance(request, rpc.PutRequest):
                call.perhaps_written(((request.key, request.value),))
                continue
            revisions = self._committed.revisions_of.get(request.SerializeToString(), [])
            calls = [call, *(self.history.invoke_again(call) for _ in revisions[1:])]  # others have asked for the same
            for each, revision in zip(calls, revisions, strict=False):
                changes = self._committed.changes[revision].items()
                each.perhaps_written(tuple((key, record and record.value) for key, record in changes if key in KEYS))
            if not revisions:
                call.not_applied("never carried out")

    @property
    def is_done(self) -> bool:
        return not self._is_busy

    def go_on(self) -> None:
        if self.is_finishing:
            return
        self._is_busy = True
        rng = self._rng
        floor = len(self._committed.states) - 1
        kinds: list[Callable[[], Any]] = [self._range, self._put, self._txn, self._delete, self._compact]
        request = rng.choice([*kinds, self._txn, self._txn])()
        name = type(request).__name__.removesuffix("Request").replace("Compaction", "Compact")
        response_type = getattr(rpc, type(request).__name__.replace("Request", "Response"))

        is_recorded = not isinstance(request, rpc.CompactionRequest) and not getattr(request, "serializable", False)
        call = self.history.invoke(self.name, Kind.TRANSACTION, b"") if is_recorded else None

        def done(outcome: Any) -> None:
            self._is_busy = False
            if call is not None:
                if isinstance(outcome, response_type):
                    found, written = observe(request, outcome, KEYS)
                    if written or self.trusts_clocks:
                        call.transacted(found, written)
                    else:
                        call.not_applied("a read that may be stale")
                elif outcome is None and not isinstance(request, rpc.RangeRequest):
                    self._in_doubt.append((call, request))
                else:
                    call.not_applied("refused")
            if isinstance(outcome, response_type):
                self._check(request, outcome, floor)
                self.count(f"{name}: responded")
            else:
                self.count(f"{name}: " + ("unknown" if outcome is None else "refused"))
            self.after(rng.choice([0.05, 0.3]), self.go_on)

        self.ask(KV + name, request, response_type, done)

    # ---- requests ----------------------------------------------------------------------------------------------------

    def _keys(self) -> tuple[bytes, bytes]:
        return self._rng.choice([(self._rng.choice(KEYS), b""), (KEYS[0], KEYS[2]), (KEYS[1], b"\0"), ALL_KEYS])

    def _range(self) -> rpc.RangeRequest:
        start, end = self._keys()
        return rpc.RangeRequest(key=start, range_end=end, serializable=self._rng.random() < 0.3)

    def _put(self, keys: Sequence[bytes] = KEYS) -> rpc.PutRequest:
        self._count += 1
        value = b"%s.%d" % (self.name.encode(), self._count)
        return rpc.PutRequest(key=self._rng.choice(keys), value=value, prev_kv=self._rng.random() < 0.3)

    def _delete(self) -> rpc.DeleteRangeRequest:
        start, end = self._rng.choice([(self._rng.choice(KEYS), b""), (KEYS[0], KEYS[2]), ALL_KEYS])
        return rpc.DeleteRangeRequest(key=start, range_end=end, prev_kv=self._rng.random() < 0.5)

    def _compact(self) -> rpc.CompactionRequest:
        return rpc.CompactionRequest(revision=max(len(self._committed.states) - self._rng.randrange(30), 1))

    def _txn(self, keys: Sequence[bytes] = KEYS, depth: int = 0) -> rpc.TxnRequest:
        rng = self._rng
        compare = [self._comparison() for _ in range(rng.choice([0, 1, 1, 2, 3]))]
        branches = []
        for _ in range(2):
            free = list(keys)
            branch = []
            for _ in range(rng.choice([0, 1, 2, 3])):
                kind = rng.random()
                if kind < 0.5 and free:
                    put = self._put(free)
                    free.remove(put.key)
                    branch.append(rpc.RequestOp(request_put=put))
                elif kind < 0.65 and free:
                    deletion = rpc.DeleteRangeRequest(key=free.pop(rng.randrange(len(free))), prev_kv=True)
                    branch.append(rpc.RequestOp(request_delete_range=deletion))
                elif kind < 0.75 and free and not depth:
                    inner = [free.pop(rng.randrange(len(free)))]
                    branch.append(rpc.RequestOp(request_txn=self._txn(inner, depth + 1)))
                else:
                    start, end = self._keys()
                    branch.append(rpc.RequestOp(request_range=rpc.RangeRequest(key=start, range_end=end)))
            branches.append(branch)
        return rpc.TxnRequest(compare=compare, success=branches[0], failure=branches[1])

    def _comparison(self) -> rpc.Compare:
        rng = self._rng
        start, end = self._keys()
        state = self._committed.states[-1]
        known = state.get(start, Record(b"", -1, -1, 0))
        fields: list[tuple[rpc.Compare.CompareTarget, dict[str, Any]]] = [
            (rpc.Compare.VERSION, {"version": known.version}),
            (rpc.Compare.CREATE, {"create_revision": known.create_revision + 1}),
            (rpc.Compare.MOD, {"mod_revision": known.mod_revision + 1}),
            (rpc.Compare.VALUE, {"value": known.value}),
            (rpc.Compare.LEASE, {"lease": 0}),
        ]
        target, field = rng.choice(fields)
        result = rng.choice([rpc.Compare.EQUAL, rpc.Compare.NOT_EQUAL, rpc.Compare.GREATER, rpc.Compare.LESS])
        return rpc.Compare(key=start, range_end=end, target=target, result=result, **field)

    # ---- responses ---------------------------------------------------------------------------------------------------

    def _check(self, request: Any, response: Any, floor: int) -> None:
        """`floor` is the latest revision that was committed when the request was made."""
        revision = response.header.revision - 1
        states = self._committed.states
        if isinstance(request, rpc.CompactionRequest):
            return
        if revision >= len(states):
            raise Violation(f"{self.name} is told of revision {revision}, and {len(states) - 1} is the latest")
        is_stale = revision < floor and not getattr(request, "serializable", False)
        if is_stale and self.trusts_clocks:
            raise Violation(
                f"{self.name} gets a response at revision {revision}, and {floor} was committed before it asked"
            )
        changes = self._committed.changes[revision]
        if isinstance(request, rpc.TxnRequest):
            self._check_transaction(request, response, revision, floor)
            return
        writes = isinstance(request, rpc.PutRequest) or (
            isinstance(request, rpc.DeleteRangeRequest) and response.deleted
        )
        model = Transaction(states[revision - 1 if writes else revision], revision)
        if isinstance(request, rpc.PutRequest):
            expected: Any = model.put(request)
        elif isinstance(request, rpc.DeleteRangeRequest):
            expected = model.delete(request)
        else:
            expected = model.range(request)
        expected.header.CopyFrom(response.header)
        if response != expected or model.after != states[revision]:
            self._complain(request, response, expected, changes)

    def _check_transaction(self, request: rpc.TxnRequest, response: rpc.TxnResponse, revision: int, floor: int) -> None:
        """It was carried out at the revision that its response names, and wrote that, or it wrote nothing."""
        states = self._committed.states
        found = without_headers(response)
        expected = None
        for before in (revision - 1, revision):
            if before >= 0:
                model = Transaction(states[before], revision)
                expected = model.run(request)
                if found == expected and model.after == states[revision] and (before < revision or revision >= floor):
                    return
        self._complain(request, found, expected, self._committed.changes[revision])

    def _complain(self, request: Any, response: Any, expected: Any, changes: object) -> None:
        raise Violation(
            f"{self.name} asked for {on_one_line(request)} and got a response {on_one_line(response)}, not "
            f"{on_one_line(expected)}; the revision changed {changes}"
        )
