"""Keeps the limits that fit the members' budgets up to date (config/fitted_limits.py), and logs lowered limits."""

from __future__ import annotations

import logging
from collections.abc import Collection, Mapping

from raftkv.config import NodeConfig
from raftkv.config.budget import Budget
from raftkv.config.fields import is_derived
from raftkv.config.fitted_limits import FittedLimits, StoreUsage, fit_limits
from raftkv.protocol.shortages import describe_shortage
from raftkv.protocol.units import show_bytes
from raftkv.state.machine import StateMachine

log = logging.getLogger("raftkv")


class LimitFitter:
    """One thread at a time calls `update`. Any thread may read `fitted`."""

    def __init__(self, config: NodeConfig, machine: StateMachine) -> None:
        self._config = config
        self._machine = machine
        self._last_limit = machine.max_state_bytes
        """The limit of the keys at the last update."""
        self._logged: set[str] = set()
        """The settings that were logged as lowered, and have not been back at their defaults since."""
        self.fitted = FittedLimits()

    def update(self, budgets: Mapping[int, Budget | None], voters: Collection[int], is_leader: bool) -> None:
        """For the first two arguments see `fit_limits`."""
        machine = self._machine
        state_limit, (_, history_limit) = machine.max_state_bytes, machine.history_limits
        # Writes that were in the log before a lower limit may have exceeded it, and would leave locks no reserve.
        in_force = state_limit and max(state_limit, min(machine.state_bytes, self._last_limit))
        self._last_limit = state_limit
        usage = StoreUsage(machine.state_bytes, machine.history.size, in_force, history_limit)
        self.fitted = fitted = fit_limits(self._config, usage, budgets, voters)
        self._log("MAX_STATE_BYTES", state_limit, fitted.state_shortage if is_leader else {})
        self._log("MAX_HISTORY_BYTES", history_limit, fitted.history_shortage if is_leader else {})

    def _log(self, setting: str, limit: int, shortage: Mapping[int, str]) -> None:
        default = getattr(self._config, setting.lower())
        if not (is_derived(default) and 0 < limit < default):
            self._logged.discard(setting)
        elif setting not in self._logged:
            self._logged.add(setting)
            reason = f"to fit {describe_shortage(shortage)}" if shortage else "as the leader has chosen"
            log.info("uses %s = %s instead of %s, %s", setting, show_bytes(limit), show_bytes(default), reason)
