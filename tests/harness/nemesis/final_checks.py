"""What must hold when the faults are over.

The network works again, every node runs, and no client does. The checks, in this order:

1. The cluster makes progress: within a bounded time all nodes have applied the same log, and a write succeeds.
2. Watches and leases of etcd's clients have kept their promises (etcd_clients.py).
3. All keys that clients ever used are read, into the history.
4. All nodes are killed with -9 and started again, and all keys are read once more.
5. No acknowledged write is missing from the ledger, and the whole history is linearizable.
6. The nodes are stopped and their directories read: at equal index all have the same state, with sessions, and no write
   has been applied twice.
7. No node has ended during the run for a reason that no fault explains.
"""

import re
import time
from collections.abc import Callable, Iterable, Sequence
from dataclasses import dataclass
from typing import Final, Self

from raftkv import Error
from raftkv.common.protocol import operations
from raftkv.common.protocol.operations import Batch, Code, Malformed
from raftkv.core.raft.types import Entry, EntryKind
from raftkv.core.replica.saving import load_snapshot
from raftkv.core.state.entries import decode_writes, parts_of
from raftkv.core.state.machine import StateMachine
from raftkv.core.storage import Storage
from raftkv.core.storage.interface import StorageError
from tests.harness.linearizability.checker import check
from tests.harness.linearizability.history import Kind, Operation, Recorder
from tests.harness.linearizability.search import Undecided
from tests.harness.linearizability.verdict import Verdict
from tests.harness.nemesis.application import KEYS
from tests.harness.nemesis.data_faults import REFUSALS
from tests.harness.nemesis.workload import acknowledged_ledger, keys_of, read_everything
from tests.support.machines import digest_of, record_of
from tests.support.processes import Cluster, Node, unexpected_in, wait_until

_CATCH_UP_SECONDS: Final = 60.0
_PROGRESS_SECONDS: Final = 10.0
_PROGRESS_KEY: Final = f"{KEYS}progress".encode()
_EXPLAINED: Final = ("No space left on device", "Input/output error", "Too many open files", *REFUSALS)
"""The reasons to end that a fault of a node's disk or its descriptors explains."""
_LAST_RESPONSES_S: Final = re.compile(r"^(?:node \d+ stopped|raft_node\.py): (.*)$", re.MULTILINE)


@dataclass(frozen=True, slots=True)
class Finding:
    """The result of one check."""

    what: str
    is_well: bool
    detail: str = ""

    def __str__(self) -> str:
        return f"{'ok  ' if self.is_well else 'FAIL'}  {self.what}" + (f": {self.detail}" if self.detail else "")


class FinalChecks:
    """Runs the checks, and keeps their results."""

    def __init__(
        self,
        cluster: Cluster,
        recorder: Recorder,
        tell: Callable[[str], None],
        more: Callable[[], Iterable[tuple[str, Sequence[str], str]]] = tuple,
        url: str = "",
    ) -> None:
        """`more` makes other checks while all nodes run: (what has to hold, what is wrong, details). The keys are
        read with `url`."""
        self.findings: list[Finding] = []
        self.verdict: Verdict | None = None
        self._cluster = cluster
        self._recorder = recorder
        self._tell = tell
        self._more = more
        self._target = url or cluster.addresses

    def examine(self) -> None:
        """Run all checks, except those that a failed one makes impossible."""
        try:
            self._progress()
            self.note(self._more())
            keys = keys_of(self._recorder.history())
            self._tell(f"reading {len(keys)} keys")
            read_everything(self._target, keys, self._recorder, "after the schedule")
            self._tell("killing all nodes, starting them, reading everything again")
            self._cluster.kill()
            self._cluster.start()
            read_everything(self._target, keys, self._recorder, "after kill -9 of all")
            self._cluster.wait_caught_up(_CATCH_UP_SECONDS)
        except (AssertionError, TimeoutError, Error) as error:
            self._find("the cluster makes progress after the schedule", False, str(error))
        self._judge()
        self._compare_states()
        self.look_into_logs()

    def note(self, results: Iterable[tuple[str, Sequence[str], str]]) -> None:
        """Keep the results of checks that others have made."""
        for what, wrong, detail in results:
            self._find(what, not wrong, "; ".join(wrong) or detail)

    @property
    def all_is_well(self) -> bool:
        return all(finding.is_well for finding in self.findings)

    def _find(self, what: str, is_well: bool, detail: str = "") -> None:
        self.findings.append(Finding(what, is_well, detail))
        self._tell(str(self.findings[-1]))

    # ---- the checks --------------------------------------------------------------------------------------------------

    def _progress(self) -> None:
        for node in self._cluster.nodes:
            node.wait_ready()
        began = time.monotonic()
        with self._cluster.client(timeout=_PROGRESS_SECONDS) as client:
            call = self._recorder.invoke("after the schedule", Kind.SET, _PROGRESS_KEY, b"made")
            client.set(_PROGRESS_KEY, "made")
            call.returned()
        written = time.monotonic() - began
        self._cluster.wait_caught_up(_CATCH_UP_SECONDS)
        caught_up = time.monotonic() - began
        self._find(
            "the cluster makes progress after the schedule",
            True,
            f"a write was acknowledged after {written:.1f} s, all nodes had the same log after {caught_up:.1f} s",
        )
        states = wait_until(self._states_at_one_index, "all nodes have applied the same log", _CATCH_UP_SECONDS)
        self._find("all nodes say that they are in the same state", len(states) == 1, str(sorted(states)))

    def _states_at_one_index(self) -> set[tuple[int, int, int]]:
        """Empty if an entry has come between the responses: the clients' leases are still ending."""
        replies = [node.status(_PROGRESS_SECONDS) for node in self._cluster.nodes]
        states = {(reply.applied_index, reply.revision, reply.keys) for reply in replies if reply}
        return states if len({index for index, _, _ in states}) == 1 else set()

    def _judge(self) -> None:
        history = self._recorder.history()
        self._tell(f"checking a history of {len(history)} operations")
        ledger = acknowledged_ledger(history)
        lost = lost_writes(history, ledger)
        self._find(
            "every acknowledged write of the ledger is there, also after kill -9 of all",
            not lost,
            f"lost: {lost[:5]}, {len(lost)} of {len(ledger)}" if lost else f"{len(ledger)} writes",
        )
        try:
            self.verdict = check(history)
        except Undecided as error:
            self._find("the history is linearizable", False, f"not decided: {error}")
            return
        detail = f"{self.verdict.operations} operations on {self.verdict.keys} keys"
        if self.verdict.violations:
            detail += "\n" + "\n".join(map(str, self.verdict.violations))
        self._find("the history is linearizable", self.verdict.linearizable, detail)

    def _compare_states(self) -> None:
        nodes = self._cluster.nodes
        statuses = [finished.status for finished in self._cluster.stop()]
        self._find("every node stops when it is asked to, with status 0", set(statuses) <= {0}, str(statuses))
        try:
            self._compare_directories(nodes)
        except StorageError as error:
            self._find("the nodes' directories can be read", False, str(error))

    def _compare_directories(self, nodes: Sequence[Node]) -> None:
        # Nodes that have joined know no founding members.
        storages = [Storage(node.data_dir, member_id=node.id, members=None) for node in nodes]
        common = min(storage.commit_index for storage in storages)
        replays = [Replay.of(storage, common) for storage in storages if begins_before(storage, common)]
        for storage in storages:
            storage.close()
        digests = {replay.digest for replay in replays}
        self._find(
            "the members' logs lead to the same state",
            len(digests) == 1,
            f"up to entry {common}: " + ", ".join(digest.hex()[:8] for digest in sorted(digests)),
        )
        twice = sorted(set().union(*(replay.applied_twice for replay in replays)))
        self._find("no write has taken effect twice", not twice, ", ".join(map(repr, twice[:5])))

    def look_into_logs(self) -> None:
        logs = "".join(node.whole_log for node in self._cluster.nodes)
        saved, sent = logs.count("has saved its state"), logs.count("by a snapshot up to entry")
        self._tell(f"nodes have saved their state {saved} times, and got another's {sent} times")
        for node in self._cluster.nodes:
            if reasons := unexplained_ends(node):
                self._find(f"{node} ended only for reasons that a fault explains", False, "; ".join(reasons))


def unexplained_ends(node: Node) -> list[str]:
    said = [words for words in _LAST_RESPONSES_S.findall(node.whole_log) if not any(e in words for e in _EXPLAINED)]
    return [*said, sign] if (sign := unexpected_in(node.whole_log)) else said


def lost_writes(history: Sequence[Operation], ledger: dict[bytes, bytes]) -> list[bytes]:
    """The acknowledged keys that a later read found missing or with another value."""
    reads = [op for op in history if op.kind is Kind.GET and op.key in ledger and op.returned_at is not None]
    return sorted({op.key for op in reads if op.result != ledger[op.key]})


def begins_before(storage: Storage, index: int) -> bool:
    """Whether the state after entry `index` can be computed from this directory: its snapshot must not be later."""
    return storage.snapshot is None or storage.snapshot.last.index <= index


class Replay:
    """Applies a node's log again up to an index, from its snapshot if it has one."""

    @classmethod
    def of(cls, storage: Storage, until: int) -> Self:
        """From a data directory."""
        machine = StateMachine()
        load_snapshot(storage, machine)
        return cls(storage.replay(), until, machine)

    def __init__(self, entries: Iterable[Entry], until: int, machine: StateMachine | None = None) -> None:
        self.applied_twice: set[bytes] = set()
        """Values that were written at two revisions, though each is written once."""
        self._written_at: dict[bytes, int] = {}
        self._machine = machine or StateMachine()
        for entry in entries:
            if entry.index > until:
                break
            self._machine.apply(entry)
            for part in parts_of(entry):
                self._note_effects(part)
        self.digest = digest_of(self._machine)

    def _note_effects(self, entry: Entry) -> None:
        for operation in _batch_of(entry).operations:
            if operation.code in (Code.SET, Code.SET_IF_ABSENT, Code.COMPARE_AND_SET):
                record = record_of(self._machine, operation.key)
                if record is not None and record.value == operation.value:
                    first = self._written_at.setdefault(operation.value, record.mod_revision)
                    if first != record.mod_revision:
                        self.applied_twice.add(operation.value)


def _batch_of(entry: Entry) -> Batch:
    try:
        if entry.kind in (EntryKind.BATCH, EntryKind.CHECKED, EntryKind.TEXT):
            _, _, session, lowest_pending, _, writes = decode_writes(entry)
            return Batch([operations.Operation(Code(code), *rest) for code, *rest in writes], session, lowest_pending)
    except Malformed:
        pass
    return Batch([])
