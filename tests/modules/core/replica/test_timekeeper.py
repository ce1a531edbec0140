"""When keys end, in simulated clusters with wall clocks."""

import pytest

from raftkv.common.protocol import signatures as ops
from raftkv.common.protocol.operations import DONE, Operation, encode_arguments
from raftkv.core.state.deadlines.expiry import KEYS_PER_ENTRY
from tests.harness.simulation.deadlines import ClockedCluster, CorrectionRun, DeadlineRun
from tests.support.long_tests import LONG, slow_test, slow_variants


@slow_test
@pytest.mark.parametrize("seed", range(60 if LONG else 4))
def test_keys_with_deadlines_are_linearizable_and_end_on_time(seed):
    DeadlineRun(seed).run()


@pytest.mark.parametrize("seed", range(60 if LONG else 4))
@slow_variants
def test_no_key_ends_early_while_majorities_of_clocks_go_back_and_return(seed):
    CorrectionRun(seed).run()


def ends_at(cluster, key, moment):
    cluster.run(moment - 0.05 - cluster.now)
    was_there = cluster.has(key)
    cluster.run(0.1)
    return was_there and not cluster.has(key)


def test_only_a_read_of_an_overdue_key_waits_for_an_entry():
    cluster = ClockedCluster()
    cluster.set(b"long", 100)
    cluster.set(b"short", 1)
    cluster.run(0.99)
    leader = cluster.serving().id
    cluster.now += 0.02  # the leader has no round meanwhile
    assert cluster.read(leader, b"long").outcome.value == b"v"
    response = cluster.read(leader, b"short")
    assert response.outcome is None
    assert cluster.finish(response).value is None


@pytest.mark.parametrize("size", [1, 3])
def test_time_counts_while_all_members_are_down(size):
    cluster = ClockedCluster(size)
    began = cluster.now
    cluster.set(b"long", 70)
    cluster.set(b"short", 10)
    cluster.switch_off(60)
    cluster.switch_on()
    assert not cluster.has(b"short")
    assert ends_at(cluster, b"long", began + 70)


def test_first_write_of_a_term_finds_no_key_that_has_ended_in_the_gap():
    cluster = ClockedCluster()
    cluster.set(b"k", 10)
    cluster.run(1)
    cluster.switch_off(60)
    cluster.switch_on()
    cluster.run_until(lambda: any(member.leads for member in cluster.members.values()))
    response = cluster.send(cluster.leaders[cluster.max_term()], ops.SetIfAbsent(b"k", b"new"))
    assert cluster.finish(response).results == [DONE]


@pytest.mark.parametrize("wrong", [1, 2])
@pytest.mark.parametrize(("before", "after"), [(0, 3600), (-3600, 0), (-3600, 3600)])
def test_wrong_clock_at_either_end_of_a_gap_ends_no_key_early(wrong, before, after):
    cluster = ClockedCluster()
    cluster.crash(3)
    cluster.wrong_by[wrong] = before
    cluster.set(b"k", 20)
    began = cluster.now
    cluster.switch_off(10)
    cluster.wrong_by[wrong] = after
    cluster.switch_on(1, 2)
    assert ends_at(cluster, b"k", began + 20)


@pytest.mark.parametrize("size", [1, 3])
def test_gap_that_is_confirmed_late_counts_only_for_the_keys_from_before_it(size):
    cluster = ClockedCluster(size)
    began = cluster.now
    for key, ttl in {b"unread": 50, b"old": 80}.items():
        cluster.set(key, ttl)
    cluster.switch_off(60)
    cluster.wrong_by[1] = -1e6
    cluster.switch_on(*range(1, size // 2 + 2))
    cluster.set(b"new", 30)
    written = cluster.now
    cluster.run(2)
    assert cluster.has(b"unread")
    cluster.wrong_by.clear()
    cluster.run(2)
    assert sorted(cluster.serving().machine.all_keys()) == [b"new", b"old"]
    assert ends_at(cluster, b"old", began + 80)
    assert ends_at(cluster, b"new", written + 30)


def test_clocks_that_are_set_while_a_leader_serves_move_no_deadline():
    cluster = ClockedCluster()
    cluster.set(b"k", 20)
    began = cluster.now
    cluster.wrong_by = dict.fromkeys(cluster.members, 3600)
    cluster.run(2)
    cluster.restart(cluster.serving().id)
    assert ends_at(cluster, b"k", began + 20)


def test_cluster_is_idle_once_the_last_key_has_ended():
    cluster = ClockedCluster()
    cluster.set(b"k", 1)
    cluster.run(3)
    entries = len(cluster.committed)
    cluster.run(5)
    assert (len(cluster.committed), len(cluster.serving().machine)) == (entries, 0)


@pytest.mark.parametrize("restarts", [False, True])
def test_job_that_is_due_overtakes_a_mass_expiry(restarts):
    cluster = ClockedCluster(network=lambda _: (0.001,))
    cluster.set(b"first", 5)
    writes = [*(ops.SetWithTtl(b"%d" % n, b"", 5) for n in range(6000)), ops.PutJob(b"q", b"", 5, b"id")]
    cluster.finish(cluster.batch(cluster.serving().id, *(Operation(*encode_arguments(each)) for each in writes)))
    if restarts:
        cluster.run(1)
        for id in cluster.members:
            cluster.compact(id)
        cluster.switch_off(10)
        cluster.switch_on()
    machine = cluster.run_until_serving().machine
    assert cluster.run_until(lambda: machine.jobs.free(b"q") == 1)
    assert len(machine) >= 6000 - 2 * KEYS_PER_ENTRY
    assert cluster.run_until(lambda: len(machine) == 1)
