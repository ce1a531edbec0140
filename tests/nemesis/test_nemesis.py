"""Short runs of the nemesis, and its checks and reports."""

import random
import re
import signal
import subprocess
import sys
from collections.abc import Iterator, Sequence
from contextlib import closing
from functools import partial
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest

from raftkv import Client
from raftkv.common.protocol.operations import Batch, Code, Operation, encode_batch
from raftkv.core.raft.types import Entry, EntryKind
from raftkv.core.storage import Storage
from tests.harness.linearizability.history import Kind, Outcome, Recorder, load
from tests.harness.linearizability.history import Operation as Recorded
from tests.harness.nemesis import faults, sandbox
from tests.harness.nemesis.fault_context import FaultContext, Script
from tests.harness.nemesis.final_checks import FinalChecks, Replay, lost_writes
from tests.harness.nemesis.nemesis import FaultSchedule, Run
from tests.harness.nemesis.progress import Progress, connected_majority
from tests.harness.nemesis.report import DoneFault, Plot, hardly_served, too_seldom
from tests.harness.nemesis.workload import GIVEN_UP, CancellingWorker, acknowledged_ledger
from tests.support.fake_cluster import FakeCluster
from tests.support.long_tests import long_test, merge_test
from tests.support.processes import ROOT
from tests.support.ways import Futures, Tasks

FAULTS = ["kill the leader", "pause the leader", "kill all", "part the leader", "reset"]
RUNS = {
    "test_a_run_with_kills_pauses_and_partitions_ends_well": [
        *("--network", "proxy", "--leases", "auto", "--minutes", "0.25", "--only", *FAULTS),
    ],
    "test_a_run_whose_reads_a_quorum_confirms_ends_well": [
        *("--network", "proxy", "--leases", "off", "--nodes", "3", "--minutes", "0.15", "--only", *FAULTS),
    ],
    "test_a_run_with_nodes_of_both_transports_ends_well": [
        *("--network", "proxy", "--nodes", "3", "--grpcio", "2", "--minutes", "0.25", "--only", *FAULTS),
    ],
    "test_a_run_with_tls_on_grpcio_ends_well": [
        *("--network", "proxy", "--nodes", "3", "--grpcio", "3", "--lasting", "sync=5", "--minutes", "0.5"),
        *("--only", *FAULTS, "wipe", "membership"),
    ],
    "test_a_run_with_lasting_conditions_ends_well": [
        *("--nodes", "3", "--minutes", "0.6", "--lasting", "rtt", "rate=10", "sync=100"),
        *("--seed", "5"),  # it begins by killing the leader
        *("--only", "kill the leader", "part the leader", "wipe", "membership", "large"),
    ],
    "test_a_run_with_the_syncs_of_a_network_disk_ends_well": [
        *("--nodes", "3", "--minutes", "0.75", "--lasting", "sync=5"),
    ],
    "test_a_run_with_a_sick_member_ends_well": [
        *("--network", "proxy", "--nodes", "3", "--minutes", "0.1", "--sick", "--only", "kill the leader"),
    ],
    "test_a_run_with_users_ends_well": [
        *("--network", "proxy", "--nodes", "3", "--minutes", "0.3", "--users", "--only", "wipe", "kill all"),
    ],
    "test_a_run_with_the_files_of_setup_ends_well": [
        *("--network", "proxy", "--nodes", "3", "--minutes", "0.2", "--secured"),
        *("--only", "renew", "replace", "wipe", "kill all", "part the leader", "reset"),
    ],
    "test_a_run_with_harmed_data_ends_well": ["--network", "proxy", "--minutes", "0.75", "--only", "data"],
    "test_a_run_with_all_faults_in_namespaces_ends_well": ["--nodes", "3", "--minutes", "0.25"],
}
"""By the name of the test: the arguments of its run."""
_END_S = 280
"""Seconds. A run that fails waits for timeouts before it reports why."""
pytestmark = pytest.mark.timeout(_END_S + 20)
needs_namespaces = pytest.mark.skipif(bool(sandbox.why_not()), reason=f"no namespaces: {sandbox.why_not()}")


class NemesisRun:
    """A run in a process of its own."""

    def __init__(self, directory: Path, words: Sequence[str]) -> None:
        self.kept = directory / "out"
        self._said = directory / "said"
        command = [sys.executable, str(ROOT / "scripts" / "nemesis.py"), "--out", str(self.kept), *words]
        with self._said.open("wb") as said:
            self._process = subprocess.Popen(command, stdin=subprocess.DEVNULL, stdout=said, stderr=subprocess.STDOUT)

    def said(self) -> str:
        """The output of a successful run; AssertionError if it failed."""
        try:
            status = self._process.wait(_END_S)
        except subprocess.TimeoutExpired:
            self._process.send_signal(signal.SIGABRT)
            status = self._process.wait()
        said = self._said.read_text(errors="replace")
        assert status == 0, f"to repeat the run, pass the arguments in the first line to scripts/nemesis.py\n{said}"
        return said

    def end(self) -> None:
        self._process.kill()
        self._process.wait()


@pytest.fixture
def run_of_its_own(request: pytest.FixtureRequest, tmp_path: Path) -> Iterator[NemesisRun]:
    run = NemesisRun(tmp_path, RUNS[request.node.name])
    yield run
    run.end()


@merge_test
@pytest.mark.alone
def test_a_run_with_kills_pauses_and_partitions_ends_well(
    run_of_its_own: NemesisRun,
) -> None:
    """Five nodes with default settings, all kinds of clients, and a reader for each node."""
    assert "ALL IS WELL" in run_of_its_own.said()
    history = load(run_of_its_own.kept / "history.jsonl")
    completed = {operation.client.partition("-")[0] for operation in history if operation.outcome is Outcome.OK}
    assert completed >= {"client", "futures", "tasks", "plain", "reader"}
    given_up = {operation.client.partition("-")[0] for operation in history if operation.note == GIVEN_UP}
    assert given_up == {"futures", "tasks"}
    assert (run_of_its_own.kept / "plot.svg").read_text().startswith("<svg")
    assert "serves reads under a lease" in (run_of_its_own.kept / "node-1.log").read_text()


@merge_test
@pytest.mark.alone
def test_a_run_whose_reads_a_quorum_confirms_ends_well(run_of_its_own: NemesisRun) -> None:
    assert "ALL IS WELL" in run_of_its_own.said()
    assert "lets a majority confirm each read" in (run_of_its_own.kept / "node-1.log").read_text()


@pytest.mark.alone
@long_test
def test_a_run_with_nodes_of_both_transports_ends_well(run_of_its_own: NemesisRun) -> None:
    assert "ALL IS WELL" in run_of_its_own.said()
    on_grpcio = ["TRANSPORT = grpcio" in (run_of_its_own.kept / f"node-{id}.log").read_text() for id in (1, 2, 3)]
    assert on_grpcio == [True, True, False]


@pytest.mark.alone
@long_test
def test_a_run_with_tls_on_grpcio_ends_well(run_of_its_own: NemesisRun) -> None:
    assert "ALL IS WELL" in run_of_its_own.said()
    log = (run_of_its_own.kept / "node-3.log").read_text()
    assert "TRANSPORT = grpcio" in log


@pytest.mark.alone
@long_test
def test_a_run_with_users_ends_well(run_of_its_own: NemesisRun) -> None:
    said = run_of_its_own.said()
    assert "ALL IS WELL" in said
    assert "no caller without rights was served: 0 calls" not in said


@pytest.mark.alone
@long_test
def test_a_run_with_the_files_of_setup_ends_well(run_of_its_own: NemesisRun) -> None:
    said = run_of_its_own.said()
    assert "ALL IS WELL" in said
    assert "ok    a restart of all nodes under 200 workers with a certificate or password" in said
    assert re.search(r"[1-9] renewals, [1-9] replaced machines", said)
    assert "no caller without rights was served: 0 calls" not in said


@pytest.mark.alone
@long_test
def test_a_run_with_harmed_data_ends_well(run_of_its_own: NemesisRun) -> None:
    said = run_of_its_own.said()
    assert "ALL IS WELL" in said
    assert "data were harmed 0 times" not in said


@pytest.mark.alone
@long_test
def test_a_run_with_a_sick_member_ends_well(run_of_its_own: NemesisRun) -> None:
    said = run_of_its_own.said()
    assert "ALL IS WELL" in said
    assert "afterwards a failover takes" in said


@pytest.mark.alone
@long_test
def test_a_run_with_lasting_conditions_ends_well(run_of_its_own: NemesisRun) -> None:
    said = run_of_its_own.said()
    assert "ALL IS WELL" in said
    assert "progress: 0 writes" not in said


@pytest.mark.alone
@long_test
def test_a_run_with_the_syncs_of_a_network_disk_ends_well(run_of_its_own: NemesisRun) -> None:
    assert "ALL IS WELL" in run_of_its_own.said()


@pytest.mark.alone
@long_test
@needs_namespaces
def test_a_run_with_all_faults_in_namespaces_ends_well(run_of_its_own: NemesisRun) -> None:
    assert "ALL IS WELL" in run_of_its_own.said()


@pytest.mark.parametrize(("way", "outcome"), [(Futures, Outcome.NOT_APPLIED), (Tasks, Outcome.UNKNOWN)])
def test_a_cancelled_call_is_recorded_with_its_certain_outcome(
    way: type[Futures], outcome: Outcome, monkeypatch: pytest.MonkeyPatch
) -> None:
    """No member leads, so no call is ever sent. A cancelled future says so. A cancelled task can't, so its
    outcome is unknown."""
    monkeypatch.setattr("tests.harness.nemesis.workload._GIVEN_UP_SHARE", 1.0)
    recorder = Recorder()
    with FakeCluster() as cluster, closing(way(cluster.addresses)) as client:
        cluster.elect(0)
        worker = CancellingWorker("w", random.Random(1), client)
        assert not any(worker.work(recorder, 0.0) for _ in range(20))
    assert {(operation.outcome, operation.note) for operation in recorder.history()} == {(outcome, GIVEN_UP)}


def test_a_lost_acknowledged_write_is_noticed() -> None:
    recorder = Recorder()
    for key in (b"shop/ledger/kept", b"shop/ledger/lost"):
        recorder.invoke("c", Kind.SET, key, key).returned()
    recorder.invoke("c", Kind.SET, b"shop/ledger/doubtful", b"?").unknown()
    for key, found in (
        (b"shop/ledger/kept", b"shop/ledger/kept"),
        (b"shop/ledger/lost", None),
        (b"shop/ledger/doubtful", None),
    ):
        recorder.invoke("reader", Kind.GET, key).returned(found)
    history = recorder.history()
    assert lost_writes(history, acknowledged_ledger(history)) == [b"shop/ledger/lost"]


def test_a_write_that_was_applied_twice_is_noticed() -> None:
    """Two equal writes in batches without a session, as a client without sessions would repeat them."""

    def entry(index: int, *values: bytes) -> Entry:
        batch = Batch([Operation(Code.SET, b"k", value) for value in values])
        return Entry(index, 1, EntryKind.BATCH, encode_batch(batch))

    replay = Replay([entry(1, b"once"), entry(2, b"twice"), entry(3, b"other"), entry(4, b"twice")], until=4)
    assert replay.applied_twice == {b"twice"}
    assert Replay([entry(1, b"once"), entry(2, b"twice")], until=2).applied_twice == set()


def final_checks_of(*nodes: SimpleNamespace) -> FinalChecks:
    """The final checks for a cluster of these nodes, before any check has run."""
    cluster: Any = SimpleNamespace(
        nodes=nodes,
        addresses=[f"127.0.0.1:{node.id}" for node in nodes],
        stop=lambda: [node.stop() for node in nodes if node.is_running],
    )
    return FinalChecks(cluster, Recorder(), lambda line: None)


def test_an_unreadable_directory_is_reported_and_does_not_end_the_checks(tmp_path: Path) -> None:
    members = {1: "127.0.0.1:1", 2: "127.0.0.1:2"}
    nodes = []
    for member in members:
        Storage(tmp_path / str(member), member_id=member, members=members).close()
        stopped = SimpleNamespace(status=0)
        nodes.append(
            SimpleNamespace(
                id=member, is_running=True, data_dir=tmp_path / str(member), stop=lambda stopped=stopped: stopped
            )
        )
    (tmp_path / "2" / "metadata").write_bytes(b"damaged")
    final_checks = final_checks_of(*nodes)

    final_checks._compare_states()

    assert not final_checks.all_is_well
    assert "metadata: damaged" in final_checks.findings[-1].detail


def test_a_node_that_does_not_start_is_reported_and_the_history_is_still_checked(tmp_path: Path) -> None:
    def never() -> None:
        raise AssertionError("node 1 has ended with status 1")

    Storage(tmp_path / "1", member_id=1, members={1: "127.0.0.1:1"}).close()
    final_checks = final_checks_of(
        SimpleNamespace(id=1, wait_ready=never, is_running=False, data_dir=tmp_path / "1", whole_log="")
    )

    final_checks.examine()

    assert final_checks.findings[0].detail == "node 1 has ended with status 1"
    assert final_checks.verdict is not None
    assert not final_checks.all_is_well


def done_faults_of(*faults: str) -> list[DoneFault]:
    return [DoneFault("a lane", fault, float(second), second + 0.5) for second, fault in enumerate(faults)]


def test_a_kind_of_client_with_hardly_any_responses_is_reported() -> None:
    def calls(client: str, outcome: Outcome, count: int) -> list[Recorded]:
        return [Recorded(client, Kind.GET, b"k", 0.0, 1.0, outcome) for _ in range(count)]

    history = [
        *calls("tasks-1", Outcome.NOT_APPLIED, 299),
        *calls("tasks-2", Outcome.OK, 1),
        *calls("reader-1", Outcome.NOT_APPLIED, 299),
        *calls("reader-2", Outcome.OK, 9),
        *calls("late", Outcome.UNKNOWN, 99),
    ]
    assert hardly_served(history) == ["hardly served: tasks, 1 of 300 calls"]


def test_a_fault_that_happened_too_seldom_is_reported() -> None:
    done_faults = done_faults_of(*["ring"] * 5, *["kill all"] * 4)
    kinds = ["ring", "kill all", "delay"]
    assert too_seldom(done_faults, kinds, 20 * 60) == [
        "too seldom: delay, 0 of 5 times",
        "too seldom: kill all, 4 of 5 times",
    ]
    assert too_seldom(done_faults, kinds, 5 * 60) == ["too seldom: delay, 0 of 1 times"]
    assert too_seldom(done_faults, kinds, 3 * 60) == [], "a short run can't get round to all of them"


@pytest.mark.parametrize(("kinds", "ends_well"), [(["ring"], True), (["ring", "delay"], False)])
def test_a_run_without_some_fault_fails(tmp_path: Path, kinds: list[str], ends_well: bool) -> None:
    run = Run(seed=1, seconds=300.0, size=3, directory=tmp_path)
    assert run._report(final_checks_of(), done_faults_of("ring"), kinds, [], 0.0, 300.0) == ends_well
    lines = (tmp_path / "report.txt").read_text().splitlines()
    assert lines[-1] == ("ALL IS WELL" if ends_well else "TOO LITTLE HAS BEEN TRIED")
    assert ("too seldom: delay, 0 of 1 times" in lines) != ends_well


def test_a_fault_without_effect_does_not_count(tmp_path: Path) -> None:
    def in_vain(context: FaultContext) -> Script:
        yield 0.0
        return False

    def done(context: FaultContext) -> Script:
        yield 0.0

    context: Any = SimpleNamespace(rng=random.Random(1))
    schedule = FaultSchedule(context, {"one": [in_vain], "other": [done]}, seconds=0.0, first=[in_vain, done])
    workload: Any = SimpleNamespace(trouble=[])
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr("tests.harness.nemesis.nemesis._PAUSE_SECONDS", (0.0, 0.1))
        schedule.run(workload)
    assert {done_fault.fault for done_fault in schedule.done_faults} == {"done"}


def test_a_disk_fault_on_a_node_that_is_down_has_no_effect(tmp_path: Path) -> None:
    context: Any = SimpleNamespace(target=lambda: SimpleNamespace(is_running=False))
    for fault in (faults.stall_the_disk_of_the_leader, faults.fail_a_sync, faults.exhaust_descriptors):
        script = fault(context)
        with pytest.raises(StopIteration) as ended:
            next(script)
        assert ended.value.value is False


@pytest.mark.parametrize(("size", "minorities"), [(3, {1}), (4, {1}), (5, {1, 2}), (7, {1, 2, 3})])
def test_the_leader_is_cut_off_with_a_minority(tmp_path: Path, size: int, minorities: set[int]) -> None:
    cluster: Any = SimpleNamespace(nodes=[SimpleNamespace(id=id) for id in range(1, size + 1)])
    context = FaultContext(cluster, cluster, random.Random(1), own_disks=False, scratch=tmp_path)
    assert {len(context.groups(cluster.nodes[0])[0]) for _ in range(100)} == minorities


@pytest.mark.parametrize(
    ("down", "without_vote", "cut", "majority"),
    [
        (set(), set(), set(), (1, 2, 3)),
        ({1}, {2}, set(), (3, 4, 5)),
        ({1}, {2}, {(5, 3)}, ()),
        (set(), set(), {(1, 3), (1, 4), (2, 4), (2, 5), (3, 5)}, ()),  # a ring
        (set(), set(), {(2, 1), (3, 1), (4, 1), (5, 1)}, (2, 3, 4)),
    ],
)
def test_a_connected_majority_runs_has_its_votes_and_all_its_links(down, without_vote, cut, majority) -> None:
    nodes = [SimpleNamespace(id=id, is_awake=id not in down) for id in range(1, 6)]
    context: Any = SimpleNamespace(nodes=nodes, without_vote=without_vote, network=SimpleNamespace(cut=cut))
    assert connected_majority(context) == majority


def test_a_connected_majority_without_a_leader_is_reported(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("tests.harness.nemesis.progress.WRITE_SECONDS", 0.2)
    with FakeCluster() as members:
        members.elect(0)
        nodes = [SimpleNamespace(id=id, is_awake=True, is_running=True, status=lambda: None) for id in (1, 2, 3)]
        cluster: Any = SimpleNamespace(nodes=nodes, cut=set(), client=partial(Client, members.addresses))
        progress = Progress(FaultContext(cluster, cluster, random.Random(1), own_disks=False, scratch=tmp_path))
        progress.check(["ring"])
    assert "during ring, though the nodes (1, 2) are connected" in progress.wrong[0]


def test_an_empty_run_has_a_plot() -> None:
    assert "</svg>" in Plot([], [DoneFault("network", "ring", 1.0, 2.0)], 0.0, 3.0).svg("nothing")
