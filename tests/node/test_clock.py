"""The node's clock."""

from __future__ import annotations

import time

import pytest

from raftkv.node import clock
from raftkv.raft.types import Config
from tests.support.lone_member import DEFAULTS

HEARTBEAT = DEFAULTS.heartbeat_interval

NO_DRIFT = Config(lease_duration=0.4, clock_drift=0.0)

LONG = Config(lease_duration=2.0)
"""Longer than an election takes, so that a new leader has to wait for it."""


@pytest.mark.skipif(not hasattr(time, "CLOCK_BOOTTIME"), reason="only Linux tells how long it was suspended")
def test_clock_also_runs_during_suspend(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(time, "clock_gettime", {time.CLOCK_BOOTTIME: 1234.5}.__getitem__)

    assert clock.now() == 1234.5
