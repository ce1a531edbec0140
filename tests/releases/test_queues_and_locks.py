"""Queues, locks and times to live go on: from the data of 1.0.0, and through an upgrade from the last release."""

import os
import sys

import pytest

from raftkv import QueueStats
from tests.modules.core.storage.test_released_data import SAMPLES, unpack
from tests.releases.workers import Workers
from tests.support.long_tests import merge_test, slow_test
from tests.support.processes import ROOT, Cluster, run, wait_until
from tests.support.releases import LAST_RELEASE, program_of
from tests.support.rolling import has_caught_up

pytestmark = [slow_test, pytest.mark.builtin_transport]  # the release has no other

RELEASE = "41fb915f8c18"


@merge_test
def test_stored_jobs_keep_their_order_attempts_and_delays(tmp_path):
    unpack(SAMPLES / RELEASE / "data.tar.xz", tmp_path)
    with Cluster(tmp_path / "cluster", 1, is_forked=True) as cluster:
        restore = ["restore", tmp_path / "backup.raftkv", "1", *cluster.addresses, "--data-dir", cluster[1].data_dir]
        assert run([sys.executable, "-m", "raftkv", *map(str, restore)], ROOT, 120).status == 0
        cluster.start()
        with cluster.client(60) as client:
            queue = client.queue("jobs", ttl=600)
            first, second = queue.take(30), queue.take(30)
            assert [(job.value, job.attempts) for job in (first, second)] == [("tried once", 2), ("fresh", 1)]
            assert queue.take(0) is None
            assert queue.stats() == QueueStats(running=2, delayed=1, failed=1)
            assert [*queue.failed.values()] == ["fails"]
            [delay] = [key for key in client.keys("jobs/.taken/") if client.ttl(key) > 80_000]
            client.delete(delay)
            assert queue.take(30).value == "tomorrow"


def test_workers_of_both_releases_share_everything_during_a_rolling_upgrade(tmp_path):
    released = program_of(LAST_RELEASE, tmp_path / "released")
    sources = {"old-1": released.parent, "old-2": released.parent, "new-1": ROOT, "new-2": ROOT}
    with Cluster(tmp_path / "cluster", 3, is_forked=True) as cluster, Workers(cluster, cluster.client(60)) as workers:
        now, cluster.program = cluster.program, [str(released)]
        cluster.start()
        for name, source in sources.items():
            workers.start(name, source)
        cluster.program = now
        for node in cluster.nodes:
            workers.wait_for_progress()
            assert node.stop().status == 0
            node.start()
            wait_until(lambda node=node: has_caught_up(cluster, node), f"{node} has caught up", 60)
        workers.wait_for_progress()
        workers.stop_and_check()


LIMITED_WORKER = """
import sys, time, raftkv
with raftkv.Client(sys.argv[1]) as client:
    queue = client.queue("q")
    began = time.monotonic()
    for _ in range(4):
        with queue.take(30):
            assert queue.take(0) is None
    print(raftkv.__version__, time.monotonic() - began > 0.99)
"""


def test_worker_of_the_last_release_obeys_the_limits(tmp_path):
    environment = {**os.environ, "PYTHONPATH": str(program_of(LAST_RELEASE, tmp_path / "released").parent)}
    with Cluster(tmp_path / "cluster", 1, is_forked=True) as cluster:
        cluster.start()
        with cluster.client(60) as client:
            client.transaction(then=[client.queue("q").putting(number) for number in range(5)])
            client.queue("q").set_limits(running=1, per_second=2)
        done = run([sys.executable, "-c", LIMITED_WORKER, *cluster.addresses], tmp_path, 120, env=environment)
    assert (done.stderr, done.stdout) == ("", "2.0.0 True\n")


def test_backup_with_the_last_release_fails_after_the_upgrade_and_leaves_no_file(tmp_path):
    program = program_of(LAST_RELEASE, tmp_path / "released").with_name("client.py")
    with Cluster(tmp_path / "cluster", 1, is_forked=True) as cluster:
        cluster.start()
        done = run([sys.executable, str(program), *cluster.addresses, "BACKUP", "backup"], tmp_path, 120)
    assert (done.status, "written by another version" in done.stdout) == (1, True)
    assert sorted(path.name for path in tmp_path.iterdir()) == ["cluster", "released"]
