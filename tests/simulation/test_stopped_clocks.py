"""A machine that is paused with its clocks makes reads under a lease stale, but no read that a quorum has confirmed."""

from dataclasses import replace

import pytest

from tests.harness.simulation.calls import CONFIRMED, READ_INDEX
from tests.harness.simulation.liveness import LivenessSimulation
from tests.harness.simulation.plan import CONFIRMATIONS_FROM, Fault, draw
from tests.harness.simulation.simulation import Simulation, simulate
from tests.harness.simulation.summary import replay_command, summarize
from tests.support.long_tests import LONG, slow_test

SEEDS = range(CONFIRMATIONS_FROM, CONFIRMATIONS_FROM + (100 if LONG else 6))
WITH_SERVICES = (2_100_080, 2_100_140)
STALE_UNDER_A_LEASE = 2_100_002
WITH_CHECKPOINTS = (2_200_003, 2_200_005)


class WithLeases(Simulation):
    """LEASES = on."""

    @staticmethod
    def plan_of(seed):
        plan = draw(seed)
        configs = {id: replace(config, lease_duration=0.8 * plan.step) for id, config in plan.configs.items()}
        return replace(plan, configs=configs, insists_on_leases=True)


def test_clocks_stand_still_while_their_machine_is_paused():
    simulation = Simulation(draw(5))
    member, world = simulation.members[1], simulation.world
    member.start()
    before = member.clock.read()

    member.pause_machine()
    world.run(world.now + 1)
    member.resume()
    assert member.clock.read() == pytest.approx(before)

    world.run(world.now + 1)
    assert member.clock.read() == pytest.approx(before + simulation.plan.clock_rates[1])


@slow_test
@pytest.mark.timeout(1200)  # the long form simulates for several minutes
@pytest.mark.parametrize("kind", [Simulation, LivenessSimulation])
def test_runs_with_confirmations_violate_nothing(kind):
    summary = summarize(simulate(seed, kind=kind) for seed in SEEDS)
    for report in summary.violations:
        pytest.fail(f"{report.violation}\nreplay with: {replay_command(report.seed, kind is LivenessSimulation)}")
    assert summary.counts["faults", Fault.STOPPED_CLOCK]
    assert summary.counts["reads", CONFIRMED]
    assert summary.counts["reads", READ_INDEX]


@slow_test
@pytest.mark.parametrize("seed", WITH_SERVICES)
def test_services_confirm_their_reads_while_clocks_stop(seed):
    """With clients of etcd's API, and with programs that use the client library."""
    report = simulate(seed)
    assert not report.violation, f"{report.violation}\nreplay with: {replay_command(seed)}"
    assert report.counts["faults", Fault.STOPPED_CLOCK]
    assert report.counts["etcd's API", "reads that a quorum confirms"]


@slow_test
@pytest.mark.parametrize("seed", WITH_CHECKPOINTS)
def test_lease_of_a_restored_leader_overlaps_no_later_term(seed):
    assert draw(seed).has_checkpoints
    report = simulate(seed)
    assert not report.violation, f"{report.violation}\nreplay with: {replay_command(seed)}"
    assert report.counts["faults", Fault.STOPPED_CLOCK]


@slow_test
def test_stopped_clock_makes_a_read_stale_only_under_a_lease():
    assert draw(STALE_UNDER_A_LEASE).has(Fault.STOPPED_CLOCK)
    assert not simulate(STALE_UNDER_A_LEASE).violation
    assert "is not linearizable" in simulate(STALE_UNDER_A_LEASE, kind=WithLeases).violation
