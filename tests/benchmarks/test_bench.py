"""The benchmark computes its figures correctly."""

from __future__ import annotations

import asyncio
import json
import math
import os
import random
import re
import subprocess
import sys
import threading
import time
from array import array
from concurrent.futures import Future
from contextlib import closing
from dataclasses import replace
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest

from benchmarks import machine, report, targets, work
from benchmarks.cli import main
from benchmarks.long_log import lengthen
from benchmarks.loops import Futures, Load, OpenLoop, Tasks, Threads, due_by, intended_at
from benchmarks.plan import Have, Phase, cluster_of, full, in_turn, max_ops, only, quick, rounds_of, warm_up
from benchmarks.rows import OPEN, Case, Round, Row, best_twin, find, percentile, pool
from benchmarks.runner import Failure, latencies_of
from benchmarks.singles import start_on_log
from benchmarks.work import Order, Record
from raftkv.protocol.operations import Status
from raftkv.raft.types import Entry, EntryKind, HardState
from raftkv.state.machine import StateMachine
from raftkv.state.term_settings import TermSettings, encode_settings
from raftkv.storage import Storage
from raftkv.wire import raft_pb2 as wire
from tests.support.long_tests import long_test
from tests.support.processes import ROOT, wait_until

EVERYTHING = Have(etcd=True, go=True, pysyncobj=True)
WRITES = Case("ours", 3, "set", "stream", 100)


# ---- figures ---------------------------------------------------------------------------------------------------------


def test_a_percentile_is_the_smallest_value_that_so_many_do_not_exceed() -> None:
    ordered = [float(i) for i in range(1, 101)]
    assert [percentile(ordered, share) for share in (0.0, 0.5, 0.99, 1.0)] == [1.0, 50.0, 99.0, 100.0]
    assert percentile([7.0], 0.99) == 7.0
    assert percentile([], 0.5) == 0.0


def test_percentiles_agree_with_counting() -> None:
    seed = random.randrange(2**32)
    rng = random.Random(seed)
    for _ in range(200):
        ordered = sorted(rng.choice((1.0, 2.0, 3.0, rng.random())) for _ in range(rng.randrange(1, 40)))
        share = rng.random()
        found = percentile(ordered, share)
        enough = math.ceil(share * len(ordered))
        assert sum(value <= found for value in ordered) >= enough, f"seed {seed}"
        assert sum(value < found for value in ordered) < max(enough, 1), f"seed {seed}"


def test_all_rounds_of_a_case_are_pooled() -> None:
    slow, fast = Round(WRITES, 2.0, [4.0] * 10, 10), Round(WRITES, 2.0, [1.0] * 90, 90)
    (row,) = pool([slow, fast])
    assert row["ops_per_s"] == 25.0
    assert row["rounds_ops_per_s"] == [5.0, 45.0]
    assert (row["p50_ms"], row["p99_ms"], row["max_ms"]) == (1.0, 4.0, 4.0)


def test_each_write_of_a_transaction_counts_but_its_latency_counts_once() -> None:
    case = Case("etcd", 3, "set_txn64", "go", 16)
    (row,) = pool([Round(case, 1.0, [2.0, 4.0], 2, entries=2, syncs=1, cpu_s={"leader": 0.000128})])
    assert (row["ops_per_s"], row["p50_ms"]) == (128.0, 2.0)
    assert (row["ops_per_entry"], row["entries_per_batch"]) == (64.0, 2.0)
    assert row["cpu_us_per_op"] == {"leader": 1.0}


def test_a_missing_count_is_not_zero() -> None:
    (row,) = pool([Round(WRITES, 1.0, [1.0], 1)])
    assert (row["ops_per_entry"], row["fsyncs_per_op"], row["disk_flushes_per_op"]) == (None, None, None)


def test_only_answers_in_the_measured_time_count() -> None:
    record = Record.empty(4)
    for i, (start, end) in enumerate([(0.0, 0.9), (0.5, 1.5), (1.8, 2.5), (1.0, 0.0)]):
        record.starts[i], record.ends[i] = start, end
    assert record.latencies_ms(1.0, 2.0) == [1000.0]
    assert record.acknowledged() == [0, 1, 2]


def test_a_stall_at_the_end_shows_in_the_latency_of_an_open_loop() -> None:
    rate, since, until = 10_000, 0.4, 1.4
    starts = [intended_at(i, rate) for i in range(2 * rate)]
    answered = [1.75 if 1.25 <= start < 1.75 else start + 0.001 for start in starts]
    record = Record(array("d", starts), array("d", answered))
    opened = replace(WRITES, mode=OPEN)
    latencies = sorted(latencies_of(opened, record, since, until))
    assert len(latencies) == pytest.approx(rate * (until - since), abs=2), "all that were to begin in that time"
    assert percentile(latencies, 0.99) == pytest.approx(490, abs=1)
    assert max(latencies_of(WRITES, record, since, until)) < 2, "a closed loop would not have begun them"
    (made,) = pool([Round(opened, until - since, latencies, 0, answered=record.count_answered(since, until))])
    assert made["ops_per_s"] == pytest.approx(8500, abs=20), "what was answered in that time"


def test_an_unanswered_operation_has_infinite_latency() -> None:
    record = Record(array("d", [1.0, 1.1, 1.2]), array("d", [1.001, 0.0, 1.201]))
    opened = replace(WRITES, mode=OPEN)
    latencies = latencies_of(opened, record, 0.5, 2.0)
    assert sorted(latencies)[-1] == math.inf
    (made,) = pool([Round(opened, 1.5, latencies, 3, errors=1, answered=record.count_answered(0.5, 2.0))])
    assert (made["p50_ms"], made["p99_ms"], made["ops_per_s"]) == (1.0, None, 1.3)
    assert "never" in report.cells(made)
    json.dumps(made, allow_nan=False)
    assert verdicts([made])["writes at half the peak, open loop, p99"] == "NOT met"


def test_half_the_peak_is_half_of_the_best_closed_loop_of_the_same_work() -> None:
    def closed(in_flight: int, operations: int, work: str = "set", system: str = "ours") -> Round:
        return Round(Case(system, 3, work, "stream", in_flight), 1.0, [1.0] * operations, operations)

    opened = Case("ours", 3, "set", "stream", 0, mode=OPEN)
    rounds = [closed(10, 500), closed(10, 900), closed(100, 800), closed(100, 300)]
    rounds += [closed(1000, 5000, "get"), closed(1000, 5000, system="etcd"), Round(opened, 1.0, [1.0] * 9000, 9000)]
    assert best_twin(rounds, opened) == Case("ours", 3, "set", "stream", 10), "over all of its rounds"
    assert best_twin(rounds[-1:], opened) is None


def test_an_open_loop_reports_the_offered_rate() -> None:
    opened = Case("ours", 3, "set", "stream", 0, mode=OPEN)
    (made,) = pool([Round(opened, 1.0, [1.0], 1, rate=rate) for rate in (50_000.0, 60_000.0)])
    assert made["offered_ops_per_s"] == 55_000


def test_a_record_survives_a_file(tmp_path: Path) -> None:
    record = Record.empty(3)
    record.starts[1], record.ends[1] = 1.5, 2.5
    record.write(tmp_path / "record", 2)
    again = Record.read(tmp_path / "record")
    assert (list(again.starts), list(again.ends)) == ([0.0, 1.5], [0.0, 2.5])


# ---- the load --------------------------------------------------------------------------------------------------------


def test_keys_have_16_bytes_and_values_the_given_size() -> None:
    assert len(work.key("w00001", 12_345)) == work.KEY_BYTES
    assert [len(work.value("w00001", size)) for size in (0, 1, 100, 1024)] == [0, 1, 100, 1024]


def test_half_of_a_mix_are_reads() -> None:
    assert sum(map(work.is_read, range(10_000))) == pytest.approx(5000, rel=0.02)


def test_the_go_generator_uses_the_same_keys_at_the_same_times() -> None:
    source = (ROOT / "benchmarks/etcd_load.go").read_text()
    assert "i)*2654435761>>16&1 == 1" in source
    assert "i) * 7919 % uint64(count)" in source
    assert '"%s%010d", prefix, i' in source
    assert "due := int(l.now()*l.Rate) + 1" in source
    told = set(re.findall(r'json:"(\w+)"', source))
    assert told <= set(json.loads(Order("etcd", "go", "set", []).to_json()))


def test_an_open_loop_begins_each_operation_at_its_intended_time() -> None:
    assert [intended_at(i, 1000.0) for i in (0, 1, 500)] == [0.0, 0.001, 0.5]
    assert [due_by(elapsed, 1000.0, 10**6) for elapsed in (0.0, 0.0005, 0.001, 0.0999)] == [1, 1, 2, 100]
    assert due_by(10.0, 1000.0, 50) == 50
    for i in range(1, 1000):
        assert due_by(intended_at(i, 1024.0), 1024.0, 10**6) == i + 1


class Stalling:
    """A client whose answers all arrive at the same moment."""

    def __init__(self) -> None:
        self.waiting: list[Future[None]] = []

    def set_async(self, key: bytes, value: bytes) -> Future[None]:
        future: Future[None] = Future()
        self.waiting.append(future)
        return future


def test_a_stall_shows_in_each_waiting_operation_of_an_open_loop() -> None:
    client = Stalling()
    load = OpenLoop(Order("ours", "stream", "set", [], in_flight=1000, max_ops=100, rate=1000.0), client)
    load.begin()
    wait_until(lambda: len(client.waiting) == 100, "every operation has begun")
    stall_ended = time.perf_counter()
    for future in client.waiting:
        future.set_result(None)
    load.wait()
    latencies = load.record.latencies_ms(0.0, math.inf)
    assert (len(latencies), load.errors) == (100, 0)
    began = load.record.starts[0]
    for i, latency in enumerate(latencies):
        assert latency >= (stall_ended - began) * 1000 - i - 0.001, "from the intended times, 1 ms apart"


def test_an_open_loop_begins_late_operations_that_were_due() -> None:
    stalled, released = threading.Event(), threading.Event()

    class Blocking:
        def set_async(self, key: bytes, value: bytes) -> Future[None]:
            stalled.set()
            assert released.wait(30.0)
            future: Future[None] = Future()
            future.set_result(None)
            return future

    load = OpenLoop(Order("ours", "stream", "set", [], in_flight=1000, max_ops=100, rate=1000.0), Blocking())
    load.begin()
    assert stalled.wait(30.0)
    began = time.perf_counter()
    wait_until(lambda: time.perf_counter() > began + 0.05, "fifty more are due")
    load.stopped = True
    released.set()
    load.wait()
    count = load.count()
    assert count >= 50
    assert load.record.acknowledged() == list(range(count))


def test_an_open_loop_reports_that_the_system_does_not_keep_up() -> None:
    client = Stalling()
    load = OpenLoop(Order("ours", "stream", "set", [], in_flight=10, max_ops=100, rate=100_000.0), client)
    load.begin()
    wait_until(lambda: load.errors == 90, "all that does not find room is refused")
    assert len(client.waiting) == 10
    for future in client.waiting:
        future.set_result(None)
    load.wait()
    assert "does not keep up" in load.first_error


class Obliging:
    """A client that answers at once, from a thread of its own, and counts the calls in flight."""

    def __init__(self) -> None:
        self.most = 0
        self._in_flight = 0
        self._lock = threading.Lock()

    def set(self, key: bytes, value: bytes) -> None:
        with self._lock:
            self._in_flight += 1
            self.most = max(self.most, self._in_flight)
        with self._lock:
            self._in_flight -= 1

    def get(self, key: bytes) -> bytes:
        return key

    def set_async(self, key: bytes, value: bytes) -> Future[None]:
        future: Future[None] = Future()
        with self._lock:
            self._in_flight += 1
            self.most = max(self.most, self._in_flight)
        threading.Timer(0.001, self._answer, (future,)).start()
        return future

    def _answer(self, future: Future[None]) -> None:
        with self._lock:
            self._in_flight -= 1
        future.set_result(None)


@pytest.mark.parametrize("loop", [Futures, Threads])
def test_a_closed_loop_does_each_operation_once_within_its_limit_in_flight(loop: type[Load]) -> None:
    client = Obliging()
    load = loop(Order("ours", "stream", "set", [], in_flight=8, max_ops=200), client)
    load.begin()
    assert load.idle.wait(30.0)
    load.wait()
    assert load.count() == 200
    assert load.record.acknowledged() == list(range(200))
    assert 1 <= client.most <= 8


def test_a_loop_of_tasks_makes_its_client_in_the_event_loop() -> None:
    class Asynchronous:
        def __init__(self) -> None:
            self.loop = asyncio.get_running_loop()

        async def __aenter__(self) -> Asynchronous:
            return self

        async def __aexit__(self, *_: object) -> None: ...

        async def set(self, key: bytes, value: bytes) -> None:
            assert asyncio.get_running_loop() is self.loop
            await asyncio.sleep(0)

    load = Tasks(Order("ours", "asyncio", "set", [], in_flight=8, max_ops=200), Asynchronous)
    load.begin()
    assert load.idle.wait(30.0)
    load.wait()
    assert load.errors == 0
    assert load.record.acknowledged() == list(range(200))


def test_a_read_without_the_written_value_is_an_error() -> None:
    class Forgetful(Obliging):
        def get(self, key: bytes) -> Any:
            return None

    load = Threads(Order("ours", "threads", "get", [], max_ops=10), Forgetful())
    load.begin()
    load.wait()
    assert load.errors == 1
    assert "is not there" in load.first_error


# ---- the plan --------------------------------------------------------------------------------------------------------


def test_systems_are_measured_in_alternating_order() -> None:
    assert in_turn("AB") == list("ABBA")
    assert in_turn("ABC") == list("ABCCBA")
    assert in_turn("AB", turns=2) == list("ABBAABBA")


def cases(phases: tuple[Phase, ...]) -> list[Case]:
    return [case for phase in phases for measure in phase.measures for case in measure.cases]


def test_the_quick_run_has_three_members_and_values_of_100_bytes() -> None:
    systems = {case.system for case in cases(quick(Have(etcd=True, go=True)).phases)}
    assert systems == {"ours", "etcd", "grpcio"}
    ours = [case for case in cases(quick(EVERYTHING).phases) if case.system == "ours"]
    assert {(case.members, case.value_bytes) for case in ours} == {(3, 100)}


def test_the_full_run_has_all_cases() -> None:
    there = set(cases(full(EVERYTHING).phases))
    paths_and_apis = {"ours": ("lease", "stream"), "etcd": ("read_index", "go")}
    for members, size in ((3, 100), (3, 1024), (5, 100)):
        for system, (path, api) in paths_and_apis.items():
            works = {Case(system, members, work, api, 0, size, read_path=path) for work in ("get", "mix")}
            works |= {Case(system, members, "set", api, 0, size)}
            works |= {Case("ours", members, "get", "stream", 0, size, read_path="read_index")}
            for case in works:
                assert replace(case, mode=OPEN) in there
                for n in (1, 10, 100, 1000):
                    assert replace(case, in_flight=n) in there
    for n in (1, 10, 100, 1000):
        for members in (3, 5):
            assert Case("pysyncobj", members, "set", "callback", n) in there
            assert Case("pysyncobj-journal", members, "set", "callback", n) in there
        assert Case("ours", 5, "set", "stream", n, 1024) in there
        assert Case("etcd", 5, "set", "go", n, 1024) in there
    assert Case("etcd", 3, "set", "python", 1) in there
    assert Case("grpcio", 1, "echo", "unary", 64) in there
    assert Case("grpcio", 1, "echo", "stream", 1) in there


def test_the_report_names_cases_that_are_left_out() -> None:
    plan = full(EVERYTHING)
    there = cases(plan.phases)
    assert plan.left_out
    assert {case.work for case in there if case.system.startswith("pysyncobj")} == {"set"}
    assert {case.work for case in there if (case.members, case.value_bytes) == (5, 1024)} == {"set"}
    assert not any(case.mode == OPEN for case in there if (case.members, case.value_bytes) == (5, 1024))
    assert quick(EVERYTHING).left_out == (), "which says of itself that it is a part"


def test_the_full_run_takes_less_than_half_an_hour() -> None:
    plan = full(EVERYTHING)
    starting_and_reading = 1.0  # with the warm-up; 0.6 in the runs of this machine
    starts_fills_and_checks = 3 * 60, 8 * 60
    for seconds, rest in zip((1.0, plan.seconds), starts_fills_and_checks, strict=True):
        most = 30 * 60 if seconds == plan.seconds else 15 * 60
        assert rounds_of(plan) * (seconds + starting_and_reading) + rest < most


def test_large_values_are_measured_last() -> None:
    for phase in full(EVERYTHING).phases:
        sizes = [case.value_bytes for case in cases((phase,)) if case.work in ("set", "mix")]
        assert sizes == sorted(sizes)
        works = [case.work for case in cases((phase,))]
        assert set(works[works.index("set_txn64") :]) == {"set_txn64"}


def test_systems_that_are_not_installed_are_left_out() -> None:
    assert {case.system for case in cases(full(Have()).phases)} == {"ours", "grpcio"}
    with_etcd_alone = cases(full(Have(etcd=True)).phases)
    assert {case.api for case in with_etcd_alone if case.system == "etcd"} == {"python"}


def test_a_measure_starts_only_the_systems_that_it_needs() -> None:
    plan = only(full(EVERYTHING), "mix under the lease, 1024 B, 100 in flight")
    assert [phase.clusters for phase in plan.phases] == [(("ours", 3), ("etcd", 3))]


def test_reads_by_read_index_go_to_a_cluster_without_leases() -> None:
    assert cluster_of(Case("ours", 3, "get", "stream", 1, read_path="read_index")) == ("ours, leases off", 3)
    assert cluster_of(Case("etcd", 3, "get", "go", 1, read_path="read_index")) == ("etcd", 3)


def test_the_number_of_operations_in_a_round_is_limited() -> None:
    for case in cases(full(EVERYTHING).phases):
        assert 1000 <= max_ops(case, 2.0) <= (1_500_000 if case.work == "get" else 1_200_000)


def test_the_limit_of_operations_allows_for_the_fastest_system_and_the_warm_up() -> None:
    fastest = {("get", 1): 7_100, ("get", 10): 53_000, ("get", 100): 237_000, ("get", 1000): 463_000}
    fastest |= {("set", 1): 1_500, ("set", 10): 8_700, ("set", 100): 61_000, ("set", 1000): 160_000}
    fastest |= {("mix", 1000): 187_000}
    for (kind, n), per_second in fastest.items():
        for seconds in (0.2, 1.0, 2.0):
            most = max_ops(Case("ours", 3, kind, "stream", n), seconds)
            assert most > 1.25 * per_second * (seconds + warm_up(seconds))


def test_stolen_time_is_that_of_all_processors(tmp_path) -> None:
    ticks = 3 * os.sysconf("SC_CLK_TCK")
    (tmp_path / "stat").write_text(f"cpu  1 2 3 4 5 6 7 {ticks} 9 10\ncpu0 1 2 3 4 5 6 7 8 9 10\n")
    assert machine.stolen_seconds(tmp_path / "stat") == 3
    assert machine.stolen_seconds(tmp_path / "missing") == 0


def test_processor_time_is_precise_and_includes_ended_threads() -> None:
    before = machine.cpu_seconds(os.getpid())

    def work() -> None:
        began = time.thread_time()
        while time.thread_time() < began + 0.002:
            pass

    thread = threading.Thread(target=work)
    thread.start()
    thread.join()
    used = machine.cpu_seconds(os.getpid()) - before
    assert used >= 0.002
    assert used % 0.01 != 0
    assert machine.cpu_seconds(os.getpid()) == pytest.approx(time.process_time(), abs=0.5)
    assert machine.cpu_seconds(2**22) == 0, "a process that is gone"


# ---- the targets -----------------------------------------------------------------------------------------------------


def row(system: str, work: str, api: str, in_flight: int, ops: float, p50: float = 1.0, **more: Any) -> Row:
    fields = {name: more.pop(name) for name in ("members", "value_bytes", "mode", "read_path") if name in more}
    case = Case(system, **{"members": 3, **fields}, work=work, api=api, in_flight=in_flight)
    (made,) = pool([Round(case, 1.0, [p50], 1, cpu_s={"client": 1.0, "leader": 1e-4, "follower 1": 5e-5})])
    return {**made, "ops_per_s": ops, "p50_ms": p50, "p99_ms": p50, **more}


ALL_MET = [
    row("ours", "set", "stream", 1000, 120_000),
    row("etcd", "set", "go", 1000, 20_000),
    row("etcd", "set_txn64", "go", 16, 30_000),
    row("etcd", "set_txn64", "go", 64, 40_000),
    row("ours", "set", "stream", 100, 40_000),
    row("etcd", "set", "go", 100, 10_000),
    row("ours", "set", "stream", 10, 6_400),
    row("etcd", "set", "go", 10, 4_000),
    row("ours", "set", "stream", 1, 1_000, p50=0.63),
    row("etcd", "set", "go", 1, 1_300, p50=0.7),
    row("etcd", "set", "python", 1, 900, p50=1.0),
    *(row("ours", "set", "go", n, ops, p50=0.7) for n, ops in ((1, 1_950), (10, 6_000), (100, 15_000), (1000, 30_000))),
    *(row("ours", "get", "go", n, 15_000, read_path="lease") for n in (1, 10, 100, 1000)),
    *(row("etcd", "get", "go", n, 10_000, read_path="read_index") for n in (10, 1000)),
    *(row(system, "watch", "go", 0, 1_000, mode=OPEN) for system in ("ours", "etcd")),
    row("ours", "get", "stream", 100, 30_000, read_path="lease"),
    row("etcd", "get", "go", 100, 10_000, read_path="read_index"),
    row("ours", "get", "stream", 1, 3_000, p50=0.36, read_path="lease"),
    row("etcd", "get", "go", 1, 10_000, p50=0.3, read_path="read_index"),
    row("ours", "set", "unary", 64, 2_500),
    row("grpcio", "echo", "unary", 64, 5_000, members=1),
    row("ours", "set", "stream", 1000, 72_000, members=5),
    row("ours", "set", "stream", 0, 60_000, p50=10.0, mode=OPEN),
    row("ours", "replay", "stream", 0, 300_000, members=1, writes=1_000_000, entries=2000, seconds=3.3),
    row("ours", "memory", "stream", 0, 0, keys=1_000_000, mb_per_node=450.0, mb={"leader": 450.0}),
]


def verdicts(rows: list[Row]) -> dict[str, str]:
    return {verdict.target.name: verdict.word for verdict in targets.judge(rows)}


def test_a_run_that_reaches_every_target_meets_every_target() -> None:
    assert set(verdicts(ALL_MET).values()) == {"met"}
    assert len(targets.TARGETS) == 25


def test_a_missing_figure_does_not_meet_its_target() -> None:
    assert set(verdicts([]).values()) == {"not measured"}


@pytest.mark.parametrize("changed", range(len(ALL_MET)))
def test_each_row_matters_for_some_target(changed: int) -> None:
    mine = ALL_MET[changed]["system"] == "ours"
    worse = {
        "ops_per_s": ALL_MET[changed]["ops_per_s"] * (0.5 if mine else 2),
        "p50_ms": ALL_MET[changed]["p50_ms"] * (2 if mine else 0.5),
        "p99_ms": ALL_MET[changed]["p99_ms"] * 2,
        "mb_per_node": 900.0,
    }
    rows = [{**old, **worse} if i == changed else old for i, old in enumerate(ALL_MET)]
    not_met = [name for name, word in verdicts(rows).items() if word == "NOT met"]
    is_lesser_transaction = (ALL_MET[changed]["work"], ALL_MET[changed]["in_flight"]) == ("set_txn64", 16)
    assert bool(not_met) or is_lesser_transaction


def test_transactions_are_compared_by_their_best_case() -> None:
    rows = [*ALL_MET, row("etcd", "set_txn64", "go", 1000, 41_000)]
    assert verdicts(rows)["the same against etcd's transactions of 64 puts"] == "NOT met"


@pytest.mark.parametrize("in_flight", [1, 10, 100, 1000])
def test_the_worst_number_in_flight_decides(in_flight: int) -> None:
    def worse(old: Row) -> Row:
        is_changed = (old["system"], old["work"], old["api"], old["in_flight"]) == ("ours", "set", "go", in_flight)
        return {**old, "cpu_us_per_op": {"client": 1, "leader": 100, "follower 1": 51}} if is_changed else old

    name = "the same, processor time of all members, worst of the four"
    assert verdicts(list(map(worse, ALL_MET)))[name] == "NOT met"
    assert verdicts([old for old in ALL_MET if old["in_flight"] != in_flight])[name] == "not measured"


def test_an_open_loop_with_errors_does_not_meet_its_target() -> None:
    rows = [{**old, "errors": 3} if old["mode"] == OPEN else old for old in ALL_MET]
    assert verdicts(rows)["writes at half the peak, open loop, p99"] == "NOT met"


def test_a_run_with_fewer_than_a_million_keys_does_not_meet_that_target() -> None:
    rows = [{**old, "keys": 1000, "writes": 1000} for old in ALL_MET]
    assert [word for word in verdicts(rows).values() if word != "met"] == ["not measured"] * 2


def test_rows_of_open_and_closed_loops_can_be_selected() -> None:
    assert find(ALL_MET, work="set", system="ours", in_flight=0) is None
    found = find(ALL_MET, work="set", system="ours", mode=OPEN)
    assert found is not None
    assert found["mode"] == OPEN


# ---- what is measured once -------------------------------------------------------------------------------------------


@long_test
def test_a_lengthened_log_equals_that_of_single_writes(tmp_path: Path) -> None:
    directory, members = tmp_path / "node-1", {1: "127.0.0.1:1"}
    settings = TermSettings(b"c" * 16, max_sessions=10, session_timeout_ms=1000, max_unanswered=10)
    with closing(Storage(directory, member_id=1, members=members)) as storage:
        first = Entry(1, 1, EntryKind.NO_OP, encode_settings(settings), time_ms=5)
        storage.persist(HardState(term=1, voted_for=1), [first], 0)
    last = lengthen(directory, 1, members[1], 50, "single")
    with closing(Storage(directory, member_id=1, members=members)) as storage:
        assert (storage.last_index(), storage.commit_index) == (last, last - 1) == (52, 51)
        machine = StateMachine()
        results = [machine.apply(entry) for entry in storage.entries(1, last, 10**6)]
    assert [result.status for [result] in results[1:]] == [Status.DONE] * 51
    assert [machine.get(work.key("single", i)) for i in range(50)] == [work.value("single", 100)] * 50


def test_a_start_from_a_snapshot_is_no_replay() -> None:
    class Node:
        id, is_ready = 1, True
        snapshot_index = 0

        def launch(self) -> None: ...

        def status(self, timeout: float) -> wire.StatusReply:
            return wire.StatusReply(serving=True, applied_index=2000, snapshot_index=self.snapshot_index)

    node = Node()
    system: Any = SimpleNamespace(cluster={1: node})
    started = start_on_log(system, 2000, 1_000_000)
    assert (started["writes"], started["entries"]) == (1_000_000, 2000)
    node.snapshot_index = 550
    with pytest.raises(Failure, match="550 entries"):
        start_on_log(system, 2000, 1_000_000)


# ---- the report ------------------------------------------------------------------------------------------------------


def test_missed_targets_are_shown() -> None:
    losing = [replace_figures(old, 0.01) if old["system"] == "ours" else old for old in ALL_MET]
    text = report.text(report.Run("scripts/bench.py", "a machine", "etcd 1.2", rows=losing))
    assert text.count("NOT met") >= 6
    assert "1,200" in text


def replace_figures(old: Row, factor: float) -> Row:
    return {**old, "ops_per_s": old["ops_per_s"] * factor}


def test_the_report_replaces_only_its_part_of_a_document(tmp_path: Path) -> None:
    document = tmp_path / "performance.md"
    document.write_text(f"# Performance\n\n{report.BEGIN}\nold\n{report.END}\n\nThe end.\n")
    section = report.markdown(report.Run("scripts/bench.py --quick", "a machine", "etcd 1.2", rows=ALL_MET))
    for _ in range(2):
        report.put_into(document, section)
        text = document.read_text()
        assert text.startswith("# Performance\n")
        assert text.endswith("The end.\n")
        assert "old" not in text
        assert text.count("scripts/bench.py --quick") == 1


def test_a_directory_in_memory_is_recognized() -> None:
    assert machine.file_system(Path("/proc")) == "proc"
    shared_memory = Path("/dev/shm")
    if machine.file_system(shared_memory) == "tmpfs":
        assert machine.is_in_memory(shared_memory)


# ---- for real --------------------------------------------------------------------------------------------------------

BENCH = [sys.executable, str(ROOT / "scripts/bench.py")]


@long_test
def test_a_short_run_measures_and_loses_no_acknowledged_write(tmp_path: Path) -> None:
    tiny = ["--quick", "--against", "none", "--seconds", "0.2", "--fill", "200", "--only", "set, 100 B, 10 in flight"]
    files = ["--json", str(tmp_path / "rows.json"), "--markdown", str(tmp_path / "run.md")]
    done = subprocess.run(
        [*BENCH, *tiny, *files, "--data", str(tmp_path / "data")],
        capture_output=True,
        text=True,
        timeout=100,
        check=False,
    )
    if "is in memory" in done.stderr:
        pytest.skip("the directory for temporary files is in memory")
    assert done.returncode == 0, done.stderr + done.stdout
    rows = json.loads((tmp_path / "rows.json").read_text())
    keys = {"system", "members", "work", "api", "in_flight", "value_bytes", "ops_per_s", "p50_ms", "p99_ms"}
    assert all(keys <= set(found) for found in rows)
    measured = find(rows, system="ours", work="set", api="stream", in_flight=10)
    assert measured is not None
    assert measured["ops_per_s"] > 0
    assert 0 < measured["p50_ms"] <= measured["p99_ms"]
    assert set(measured["cpu_us_per_op"]) == {"client", "leader", "follower 1", "follower 2"}
    killed = find(rows, system="ours", work="kill -9 of all")
    assert killed is not None
    assert killed["acknowledged"] > 0
    assert killed["missing"] == 0
    assert {"replay", "replay of single writes", "memory"} <= {found["work"] for found in rows}
    single = find(rows, work="replay of single writes")
    assert single is not None
    assert single["entries"] > single["writes"] == 200
    assert "200 writes in 20" in done.stdout, "entries: one for each, and what a leader and a session take"
    assert "not measured" in done.stdout
    assert report.BEGIN in (tmp_path / "run.md").read_text()
    assert not list((tmp_path / "data").glob("bench-?*/member*")), "the members' data are removed"


def test_a_directory_without_the_package_is_wrong_usage(tmp_path: Path, capsys) -> None:
    with pytest.raises(SystemExit) as ended:
        main(["--package", str(tmp_path), "--data", str(tmp_path)])
    assert ended.value.code == 2
    assert "has no raftkv" in capsys.readouterr().err


def test_an_unknown_name_is_wrong_usage(capsys) -> None:
    with pytest.raises(SystemExit) as ended:
        main(["--against", "zookeeper"])
    assert ended.value.code == 2
    assert "zookeeper" in capsys.readouterr().err


def test_an_order_survives_its_encoding() -> None:
    order = replace(Order("ours", "stream", "set", ["127.0.0.1:1"]), rate=5.0, acknowledged=["a"])
    assert Order.from_json(order.to_json()) == order
