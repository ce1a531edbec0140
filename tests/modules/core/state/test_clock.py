"""What wrong wall clocks, and their correction, do to deadlines."""

import json
import random

import pytest

from raftkv.common.protocol.operations import Code
from raftkv.common.protocol.versions import DEADLINES_VERSION, STATE_VERSION
from raftkv.core.raft.types import EntryKind
from raftkv.core.state.deadlines.clock import Clock, ClockEntry, clock_to_json
from raftkv.core.state.term_settings import encode_version
from raftkv.server.node.monitors.clock_steps import log_steps
from tests.support.workers import Workplace

HOUR, DAY = 3600, 86400
FAR = 400 * DAY
TTL = 10**9


class Site:
    """A state machine, and the true time. It has the key `old`, which was written while all clocks were right."""

    def __init__(self, version=STATE_VERSION):
        self.machine, self.now, self.written = Workplace(version), 0, {}
        self.serve(0)
        self.write("old")

    def serve(self, *wrong_by, seconds=0):
        """`wrong_by` has the errors of a bare majority's clocks."""
        self.now += seconds
        time_ms = self.machine.time_ms + 1000 * seconds
        bounds = [10**12 + 1000 * (self.now + error) - time_ms for error in (min(wrong_by), max(wrong_by))]
        self.machine.clock_advanced = log_steps
        self.machine.enter(EntryKind.SETTINGS, ClockEntry(tuple(bounds)).encode(), time_ms)

    def boot(self, *wrong_by, after=0):
        self.now += after
        self.machine.enter(EntryKind.NO_OP, b"")
        self.serve(*wrong_by)
        self.serve(*wrong_by)

    def write(self, key):
        self.machine.do(Code.SET_WITH_TTL, name=key.encode(), ttl=TTL)
        self.written[key] = self.now

    def late(self, key):
        """By how many seconds the key will end late."""
        left_ms = self.machine.left_ms(self.machine.find(key.encode()), self.machine.time_ms)
        return round(self.now + left_ms / 1000 - self.written[key] - TTL)


@pytest.mark.parametrize("behind", [30, 90, HOUR, FAR])
def test_clock_errors_do_not_add_up_from_boot_to_boot(behind):
    site = Site()
    for turn in range(20):
        site.boot(-behind, after=10)
        site.write(f"new {turn}")
        site.boot(0, after=5)
    assert (site.late("old"), site.late("new 0"), site.late("new 19")) == (0, 5, 5)


@pytest.mark.parametrize("correct", [Site.boot, Site.serve])
def test_outage_in_which_the_clocks_went_back_counts_after_the_correction_and_only_for_older_keys(correct):
    site = Site()
    site.boot(-FAR, after=2 * DAY)
    site.write("new")
    site.boot(-FAR, after=HOUR)
    assert (site.late("old"), site.late("new")) == (2 * DAY, 0)
    site.machine = site.machine.restored()
    correct(site, -FAR, 0)
    site.serve(0)
    assert (site.late("old"), site.late("new")) == (0, 0)


def test_right_setting_outlasts_many_wrong_ones_in_a_state_of_bounded_size():
    site = Site()
    site.serve(10 * FAR)
    site.serve(0)
    for turn in range(200):
        site.boot(-FAR - turn * HOUR, after=60)
        site.write("new")
    assert len(json.dumps(clock_to_json(site.machine.clock))) < 1000
    site.boot(0)
    assert (site.late("old"), site.late("new")) == (0, 0)


def test_small_steps_back_count_together():
    site = Site()
    for turn in range(100):
        site.serve(-20 * turn)
    site.boot(0, after=HOUR)
    assert site.late("old") == 0


def test_boot_with_clocks_far_ahead_hides_no_later_outage():
    site = Site()
    site.boot(FAR)
    site.boot(0)
    site.write("new")
    for _ in range(3):
        site.boot(0, after=7 * DAY)
    assert site.late("new") == 0


@pytest.mark.parametrize(("go_back", "late"), [(Site.serve, HOUR), (Site.boot, 2 * HOUR)])
def test_outage_that_resembles_a_correction_is_counted_too_short_once(go_back, late):
    site = Site()
    go_back(site, -HOUR)
    site.write("new")
    for _ in range(2):
        site.boot(-HOUR, after=DAY)
        assert (site.late("old"), site.late("new")) == (HOUR, late)


def test_minority_that_was_ahead_shortens_no_later_outage():
    site = Site()
    site.serve(0, HOUR)
    site.serve(0)
    site.boot(0, after=HOUR)
    assert site.late("old") == 0


@pytest.mark.parametrize("wrong_by", [(-5,), (-HOUR,), (-HOUR, 0), (0, HOUR)])
def test_step_while_a_leader_serves_is_not_added_to_an_open_gap(wrong_by):
    site = Site()
    site.boot(*wrong_by)
    site.serve(FAR)
    assert site.late("old") == 0


@pytest.mark.parametrize(("version", "late"), [(DEADLINES_VERSION, -FAR), (STATE_VERSION, 0)])
def test_clocks_that_went_back_under_version_9_can_be_corrected_after_the_upgrade(version, late):
    site = Site(DEADLINES_VERSION)
    site.boot(-FAR)
    site.write("new")
    site.machine.enter(EntryKind.SETTINGS, encode_version(version))
    site.boot(0)
    assert (site.late("old"), site.late("new")) == (late, late)


@pytest.mark.parametrize("seed", range(20))
def test_no_key_ends_early_if_no_clock_is_ahead(seed):
    draw, site = random.Random(seed), Site()
    for step in range(60):
        wrong_by = draw.choices([0, -FAR], k=draw.randint(1, 2))
        if draw.random() < 0.5:
            site.boot(*wrong_by, after=draw.choice([0, 5, HOUR, DAY]))
        else:
            site.serve(*wrong_by, seconds=draw.choice([1, HOUR]))
        if draw.random() < 0.5:
            site.write(str(step))
        assert min(map(site.late, site.written)) >= 0, f"seed {seed}, step {step}"


def test_each_step_of_more_than_a_minute_is_logged_once(caplog):
    site = Site()
    site.boot(0, after=59)
    for minority in HOUR, -HOUR, 0:
        site.serve(0, minority)
    site.boot(0, after=61)
    site.boot(-FAR, after=DAY)
    site.write("new")
    site.boot(0)
    expected = ["steps ahead by 0:01:01", "back by 399 days", "steps ahead by 1 day", "set ahead by 400 days"]
    for text, message in zip(expected, caplog.messages, strict=True):
        assert text in message


def test_expired_keys_and_jobs_are_counted_but_not_delays_and_priorities():
    site = Site()
    for name in b"a", b"b", b"deleted":
        site.machine.do(Code.SET_WITH_TTL, name=name, ttl=5)
    site.machine.do(Code.DELETE, name=b"deleted")
    site.machine.do(Code.PUT_JOB_WITH_OPTIONS, tail=b"expires", priority=1, expires=5)
    site.machine.put_jobs(b"delayed", delay=5)
    site.serve(0, seconds=5)
    assert (site.machine.activity.expired_keys, site.machine.activity.expired_jobs) == (2, 1)


def test_step_without_deadlines_is_logged_but_not_as_an_outage(caplog):
    caplog.set_level("INFO", "raftkv")
    log_steps(Clock(), Clock(skipped_ms=1000 * HOUR), has_deadlines=False)
    [record] = caplog.records
    assert (record.levelname, "by 1:00:00" in record.message, "outage" in record.message) == ("INFO", True, False)
