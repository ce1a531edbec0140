"""scripts/bench.py: its figures, its tables, its check for lost writes, and short runs."""

import json
import os
import subprocess
import sys
import threading
import time
from pathlib import Path

import pytest

from benchmarks import ROOT, machine, programs, report, work
from benchmarks.cli import in_turn, main
from benchmarks.rounds import count_missing
from benchmarks.rows import Round, percentile, pool
from tests.support.long_tests import long_test, quick_test
from tests.support.standalone import StandaloneCluster

pytestmark = quick_test

# ---- the figures -----------------------------------------------------------------------------------------------------


def test_a_percentile_is_the_smallest_value_that_so_many_do_not_exceed() -> None:
    ordered = [float(i) for i in range(1, 101)]
    assert [percentile(ordered, share) for share in (0.0, 0.5, 0.99, 1.0)] == [1.0, 50.0, 99.0, 100.0]
    assert percentile([7.0], 0.99) == 7.0
    assert percentile([], 0.5) == 0.0


def test_all_rounds_of_a_row_are_pooled() -> None:
    fast = Round(1.0, 90, {1.0: 50, 2.0: 40}, {"leader": 0.1}, acknowledged=95)
    slow = Round(3.0, 10, {2.0: 8, 30.0: 1, 500.0: 1}, {"leader": 0.2}, acknowledged=12, missing=1)
    row = pool(work.COMPARED[0], [fast, slow])
    assert (row["ops_per_s"], row["rounds"]) == (25, [90, 3])
    assert (row["p50_ms"], row["p99_ms"]) == (1.0, 30.0)
    assert row["cpu_us_per_op"] == {"leader": pytest.approx(3000)}
    assert (row["acknowledged"], row["missing"]) == (107, 1)


def test_systems_are_measured_in_alternating_order() -> None:
    assert "".join(in_turn("AB", 2)) == "ABBAABBA"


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


def test_a_directory_in_memory_is_recognized() -> None:
    assert machine.file_system(Path("/proc")) == "proc"
    shared_memory = Path("/dev/shm")
    if machine.file_system(shared_memory) == "tmpfs":
        assert machine.is_in_memory(shared_memory)


# ---- the tables ------------------------------------------------------------------------------------------------------


def row_of(system, label, kind, rate):
    cpu = {"client": 5.0, "leader": rate * 30e-6, "follower 1": rate * 12e-6}
    return {"system": system, "label": label} | pool(kind, [Round(1.0, rate, {2.5: rate}, cpu)])


def test_a_line_has_the_ratio_the_rate_the_latency_and_the_processor_time_of_the_members() -> None:
    put, native = work.COMPARED[3], work.NATIVE[0]
    rows = [row_of("ours", "A", put, 3000), row_of("etcd", "B", put, 2000), row_of("ours", "A", native, 700)]
    assert report.details(rows).splitlines() == [
        "| work | A | B |",
        "|---|---:|---:|",
        f"| {put.title} | **1.50x** 3,000 (2.5 ms, 42 us) | 2,000 (2.5 ms, 42 us) |",
        f"| {native.title} | 700 (2.5 ms, 42 us) |  |",
    ]


def test_the_summary_has_the_median_and_the_worst_row_but_only_of_a_complete_run() -> None:
    rates = [900, 50, 100, 200, 300, 400, 500, 600, 700, 800]
    rows = [row_of("ours", "A", kind, rate) for kind, rate in zip(work.COMPARED, rates, strict=True)]
    rows += [row_of("etcd", "etcd 3.5.0", kind, 100) for kind in work.COMPARED]
    assert "of etcd 3.5.0 | 4.50 |" in report.summary(rows)
    assert "| the worst of them | 0.50 (list) |" in report.summary(rows)
    assert report.summary(rows[1:]) == ""


# ---- the command -----------------------------------------------------------------------------------------------------


@pytest.mark.parametrize(
    ("words", "said"),
    [
        (["--package", "nowhere"], "has no raftkv"),
        (["--against", "zookeeper"], "invalid choice: 'zookeeper'"),
        (["--only", "get,putt"], "'putt' is not known"),
        (["--seconds", "0"], "above 0"),
    ],
)
def test_wrong_usage_is_named(words, said, capsys) -> None:
    with pytest.raises(SystemExit) as ended:
        main(words)
    assert ended.value.code == 2
    assert said in capsys.readouterr().err


def test_etcd_must_be_3_5_or_newer(tmp_path) -> None:
    def version_of(printed):
        program.write_text(f"#!/bin/sh\necho '{printed}'\n")
        program.chmod(0o700)
        return programs.etcd_version(program)

    program = tmp_path / "etcd"
    with pytest.raises(RuntimeError, match="can't be run"):
        programs.etcd_version(program)
    assert version_of("etcd Version: 3.10.1") == "3.10.1"
    with pytest.raises(RuntimeError, match=r"is etcd 3\.4\.23: name etcd 3\.5 or newer with --etcd"):
        version_of("etcd Version: 3.4.23")


@long_test
def test_a_lost_or_changed_write_is_counted(tmp_path) -> None:
    with StandaloneCluster(tmp_path, size=1) as cluster:
        cluster.start()
        with cluster.client(timeout=30) as client:
            for caller, i, content in [(0, 0, "vvv"), (0, 2, "vvv"), (1, 0, "vv"), (1, 1, "vvv")]:
                client.set(work.key(work.prefix_of(caller), i), content)
            assert count_missing(client, [1], 3) == 0
            assert count_missing(client, [3, 2], 3) == 2


def run_briefly(tmp_path, *words):
    """The rows of a run that has ended well."""
    files = ["--json", tmp_path / "rows.json", "--data", tmp_path / "data"]
    command = [sys.executable, ROOT / "scripts/bench.py", "--quick", "--seconds", "0.5", *files, *words]
    done = subprocess.run(command, capture_output=True, text=True, check=False)
    if "is in memory" in done.stderr:
        pytest.skip("the directory for temporary files is in memory")
    assert done.returncode == 0, done.stderr + done.stdout
    assert done.stdout.startswith("| work | raftkv, ")
    assert not list((tmp_path / "data").iterdir()), "the members' data are removed"
    rows = json.loads((tmp_path / "rows.json").read_text())
    for row in rows:
        assert row["ops_per_s"] > 0
        assert 0 < row["p50_ms"] <= row["p99_ms"]
        assert set(row["cpu_us_per_op"]) == {"client", "leader", "follower 1", "follower 2"}
    return rows


@long_test
def test_a_short_run_measures_and_loses_no_acknowledged_write(tmp_path) -> None:
    [row] = run_briefly(tmp_path, "--against", "none", "--only", "client-set")
    promised = {"system": "ours", "members": 3, "work": "set", "api": "stream", "in_flight": 1000, "value_bytes": 100}
    assert promised.items() <= row.items()
    assert row["acknowledged"] > row["missing"] == 0


@long_test
def test_both_systems_are_measured_with_the_go_client(tmp_path) -> None:
    etcd = programs.INSTALLED / "etcd-3.5/etcd"
    if not (etcd.exists() and programs.has_go_client()):
        pytest.skip(programs.INSTALL)
    ours, theirs = run_briefly(tmp_path, "--etcd", etcd, "--only", "watched-update")
    assert (ours["system"], theirs["system"]) == ("ours", "etcd")
    assert theirs["label"].startswith("etcd 3.5.")
