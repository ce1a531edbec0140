"""The clock for leases, on simulated systems."""

import random
import time
from types import SimpleNamespace

import pytest

from raftkv.common.system import clock
from raftkv.common.system.clock import MAX_SLEW, lease_clock
from raftkv.core.raft.types import Config
from raftkv.core.state.deadlines.clock import Clock
from tests.support.long_tests import quick_test

pytestmark = quick_test

CHRONY = 1 / 12
"""Its default `maxslewrate`."""


class Linux:
    CLOCK_MONOTONIC, CLOCK_MONOTONIC_RAW, CLOCK_BOOTTIME = "monotonic", "raw", "boot_time"

    def __init__(self, slew):
        self.slew, self.raw, self.monotonic, self.boot_time = slew, 100.0, 130.0, 1000.0
        self.interruptions = []
        """What happens after each of the next readings."""

    def run(self, seconds):
        self.raw += seconds
        self.monotonic += seconds * (1 + self.slew)
        self.boot_time += seconds * (1 + self.slew)

    def clock_gettime(self, name):
        reading = getattr(self, name)
        if self.interruptions:
            self.interruptions.pop(0)()
        return reading


@pytest.mark.parametrize("slew", [CHRONY, -CHRONY, 0.1, -0.1])
@pytest.mark.parametrize("readings", [1, 8, 4000])
def test_a_lease_keeps_its_length_during_a_fast_slew(slew, readings):
    linux, config = Linux(slew), Config(lease_duration=0.4)
    now = lease_clock(linux)
    for _ in range(3):
        times = [now()]
        for _ in range(readings):
            linux.run(config.lease_duration / readings)
            times.append(now())
        assert times[-1] - times[0] == pytest.approx(config.lease_duration, rel=config.clock_drift / 2)
        assert times == sorted(times)


@pytest.mark.parametrize("slew", [0, 0.0005, -0.0005])
def test_the_correction_of_an_oscillator_is_followed_exactly(slew):
    linux = Linux(slew)
    now = lease_clock(linux)
    for seconds in 0.001, 0.01, 1, 0.001, 365 * 86400, 0.01:
        linux.run(seconds)
        assert now() == linux.boot_time


@pytest.mark.parametrize("slew", [CHRONY, -CHRONY])
@pytest.mark.parametrize("seconds", [30, 120])
def test_an_outage_as_long_as_an_earlier_correction_counts_against_a_time_to_live(slew, seconds):
    linux, deadlines = Linux(slew), Clock()
    now = lease_clock(linux)

    def with_entry(deadlines, outage=0):
        origin_ms = round((linux.boot_time - now() + outage) * 1000)
        return deadlines.at_entry(origin_ms, origin_ms, 1, 1)

    for linux.slew, duration in (slew, seconds / CHRONY), (0, 86400):
        for _ in range(100):
            deadlines = with_entry(deadlines)
            linux.run(duration / 100)
    after = with_entry(with_entry(deadlines.at_new_term(0, 1), seconds), seconds)
    assert after.counted_since(deadlines) / 1000 == pytest.approx(seconds, abs=0.2)


def test_a_reading_returns_although_every_step_of_it_is_slow():
    linux = Linux(0)
    linux.interruptions = [lambda: linux.run(0.01)] * 1000
    assert lease_clock(linux)() == pytest.approx(linux.boot_time, abs=0.02)
    assert linux.interruptions


@pytest.mark.parametrize("seconds", [0.001, 3600])
def test_clock_also_runs_during_suspend(seconds):
    linux = Linux(CHRONY)
    now = lease_clock(linux)
    now()
    linux.run(10)
    before = now()
    linux.boot_time += seconds
    assert now() - before == pytest.approx(seconds)


@pytest.mark.parametrize("seed", range(10))
def test_a_reading_that_other_threads_interrupt_lies_between_its_call_and_its_return(seed):
    rng = random.Random(seed)
    linux = Linux(rng.choice([CHRONY, -CHRONY]))
    now = lease_clock(linux)
    start, raw_start, rate = now(), linux.raw, 1 + (MAX_SLEW if linux.slew > 0 else -MAX_SLEW)
    times = [start]

    def read():
        linux.run(rng.choice([0.0001, 0.004, 2]))
        latest, called_at = max(times), linux.raw
        times.append(now())
        assert times[-1] >= latest
        assert called_at - 0.001 < raw_start + (times[-1] - start) / rate < linux.raw + 0.001

    for _ in range(100):
        linux.interruptions = [lambda: None] * rng.randrange(6) + [rng.choice([read, lambda: linux.run(1)])]
        read()


def test_clock_also_runs_during_suspend_on_macos():
    """There time.monotonic stands still."""
    macos = SimpleNamespace(CLOCK_MONOTONIC=6, CLOCK_MONOTONIC_RAW=4, clock_gettime={6: 1234.5}.__getitem__)
    assert lease_clock(macos)() == 1234.5


def test_clock_reads_the_performance_counter_on_windows():
    assert lease_clock(SimpleNamespace(perf_counter=lambda: 1.015))() == 1.015


def test_the_real_clock_advances_and_is_not_the_wall_clock():
    times = [clock.now() for _ in range(100_000)]
    assert times == sorted(times)
    assert times[0] < times[-1] < time.time() / 2
