"""The node's clock."""

from __future__ import annotations

import runpy
import time
from pathlib import Path
from types import SimpleNamespace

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


def test_clock_is_precise_where_the_monotonic_one_is_coarse(monkeypatch: pytest.MonkeyPatch) -> None:
    """As on Windows before Python 3.13."""
    for name in "CLOCK_BOOTTIME", "CLOCK_MONOTONIC":
        monkeypatch.delattr(time, name, raising=False)
    now = runpy.run_path(str(Path(clock.__file__).with_name("clock.py")))["now"]
    now.__globals__["time"] = SimpleNamespace(monotonic=lambda: 1.0, perf_counter=lambda: 1.015)

    assert now() == 1.015
