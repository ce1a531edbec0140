"""A dozen clients in virtual time: each fault, on each route, at the leader and at a follower.

A test's id has its seed, so pytest replays it exactly. `--log-level=DEBUG` shows what the clients did.
"""

import pytest

from tests.modules.client.failover.members import Member
from tests.modules.client.failover.network import ROUTES
from tests.modules.client.failover.process import simulated_process
from tests.support.long_tests import LONG, slow_test

CLIENTS = 12
WATCH_DELAY_S = 10
FAULTS = Member.kill, Member.restart, Member.freeze, Member.partition, Member.hang_disk, Member.hang_disk_unreported
SEEDS = [0, *(pytest.param(seed, marks=slow_test) for seed in range(1, 20 if LONG else 2))]


def check_work_goes_on(process, seconds):
    revision = process.members.revision
    process.run(seconds)
    assert process.failures == []
    assert process.members.revision > revision
    assert process.longest_watch_delay_s() < WATCH_DELAY_S


@pytest.mark.parametrize("seed", SEEDS)
@pytest.mark.parametrize("victim", [1, pytest.param(3, marks=slow_test)], ids=["leader", "follower"])
@pytest.mark.parametrize("fault", FAULTS)
@pytest.mark.parametrize("route", ROUTES)
def test_no_call_fails_no_lease_is_lost_and_watches_resume(route, fault, victim, seed):
    with simulated_process(route, seed) as process:
        process.start_clients(CLIENTS)
        fault(process.members[victim])
        check_work_goes_on(process, 15)
        process.members[victim].recover()
        check_work_goes_on(process, 2)


@pytest.mark.parametrize("route", ROUTES)
def test_clients_replace_connections_that_a_firewall_has_dropped(route):
    with simulated_process(route) as process:
        process.start_clients(CLIENTS)
        process.network.drop_connections()
        check_work_goes_on(process, 15)


def slow_disks(process):
    process.members.commit_s = 6.0


def lagging_followers(process):
    for member in process.members.all[1:]:
        member.lag_s = 1.5


def long_link(process):
    process.network.round_trip_s = 1.0


def thin_link(process):
    process.network.upload_rate = 20_000
    for client in process.clients:
        client.value = bytes(100_000)


@pytest.mark.parametrize("slowdown", [slow_disks, lagging_followers, long_link, thin_link])
@pytest.mark.parametrize("route", ROUTES)
def test_member_or_link_that_is_only_slow_is_not_abandoned(route, slowdown):
    with simulated_process(route) as process:
        process.start_clients(3)
        streams = [stream for stream in process.network.streams if not (stream.is_over or stream.is_unary)]
        assert len(streams) == 5  # three for calls, and two for watches
        slowdown(process)
        process.run(20)
        assert process.failures == []
        assert [stream.method for stream in streams if stream.is_over] == []
