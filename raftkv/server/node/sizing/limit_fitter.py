"""Keeps the limits that fit the members' budgets up to date (config/fitted_limits.py), and logs lowered limits."""

import logging
from collections.abc import Collection, Mapping

from raftkv.common.protocol.shortages import describe_shortage
from raftkv.common.system.units import show_bytes
from raftkv.core.state.machine import StateMachine
from raftkv.server.config import NodeConfig
from raftkv.server.config.budget import Budget
from raftkv.server.config.fields import is_derived
from raftkv.server.config.fitted_limits import FittedLimits, StoreUsage, fit_limits

log = logging.getLogger("raftkv")


class LimitFitter:
    """Computes the limits that fit the members' budgets. One thread at a time calls `update`. Any thread may read
    `fitted`."""

    def __init__(self, config: NodeConfig, machine: StateMachine) -> None:
        self._config = config
        self._machine = machine
        self._last_limit = machine.max_state_bytes
        """The limit of the keys at the last update."""
        self._logged: dict[str, int] = {}
        """Setting -> the lowered value that was last logged."""
        self.fitted = FittedLimits()

    def update(self, budgets: Mapping[int, Budget], voters: Collection[int], is_leader: bool) -> None:
        """Compute `fitted` anew, and log the limits that have changed. For the first two arguments see `fit_limits`."""
        machine = self._machine
        state_limit = machine.max_state_bytes
        _, history_limit = machine.history_limits
        # Writes that were in the log before the limit was lowered may have grown the state beyond the new limit, which
        # would leave no reserve for locks. So treat the state's size as the limit in force, but at most the previous
        # limit.
        in_force = state_limit and max(state_limit, min(machine.state_bytes, self._last_limit))
        self._last_limit = state_limit
        usage = StoreUsage(machine.state_bytes, machine.history.size, in_force, history_limit)
        self.fitted = fitted = fit_limits(self._config, usage, budgets, voters)
        # A leader logs a limit only once the value in force equals the value that the leader has computed, since it
        # knows the reason only for its own value.
        if not is_leader or state_limit == fitted.state:
            self._log("MAX_STATE_BYTES", state_limit, fitted.state_shortage if is_leader else {})
        if not is_leader or history_limit == fitted.history:
            self._log("MAX_HISTORY_BYTES", history_limit, fitted.history_shortage if is_leader else {})

    def _log(self, setting: str, limit: int, shortage: Mapping[int, str]) -> None:
        """Log a limit when it is first lowered, when it has halved or doubled since, and when it is lifted."""
        default = getattr(self._config, setting.lower())
        logged = self._logged.get(setting, 0)
        if not (is_derived(default) and 0 < limit < default):
            if self._logged.pop(setting, 0):
                log.info("no longer lowers %s", setting)
        elif not logged / 2 < limit < logged * 2:
            self._logged[setting] = limit
            reason = f"to fit {describe_shortage(shortage)}" if shortage else "as the leader has chosen"
            log.info("uses %s = %s instead of %s, %s", setting, show_bytes(limit), show_bytes(default), reason)
