"""Shows how much of each limit the clients use, and logs when one of `CLIENT_LIMITS` refuses them.

The store, quotas and the history have metrics of their own. docs/operating/limits.md lists all limits.
"""

import logging
import math
import time
from collections.abc import Iterator
from typing import Final

from raftkv.common.protocol.client_limits import CLIENT_LIMITS
from raftkv.server.api.http.exposition import Metric, labels, metric
from raftkv.server.api.listener import Listener
from raftkv.server.services.admission.budgets import RequestBudget
from raftkv.server.services.auth.tokens import MAX_TOKENS
from raftkv.server.services.requests.forwarding import MAX_WAITING
from raftkv.server.services.server import Server

log = logging.getLogger("raftkv")

_RECENT_S: Final = 60.0
"""A limit counts as reached for this long after a refusal, and is logged at most once in this time."""


class LimitMetrics:
    def __init__(self, server: Server, listener: Listener, requests: RequestBudget) -> None:
        self._server = server
        self._listener = listener
        self._requests = requests
        self._refused = dict.fromkeys(CLIENT_LIMITS, 0)
        self._refused_at = dict.fromkeys(CLIENT_LIMITS, -math.inf)
        self._logged_at = dict.fromkeys(CLIENT_LIMITS, -math.inf)

    def tick(self) -> None:
        server = self._server
        now = time.monotonic()
        counts = {"leases": server.leases.limit.refused, "watches": server.watches.limit.refused}
        for name, count in (counts | self._listener.refusals()).items():
            if count > self._refused[name]:
                self._refused[name] = count
                self._refused_at[name] = now
                if now >= self._logged_at[name] + _RECENT_S:
                    self._logged_at[name] = now
                    what, fix = CLIENT_LIMITS[name]
                    fix = self._server.leases.limit.fix if name == "leases" else fix
                    log.warning("has reached its limit of %s, and refuses further ones: %s", what, fix)

    def collect(self) -> Iterator[Metric]:
        usage = {labels(limit=name): each for name, each in self._usage().items()}
        yield metric("raftkv_limit_used", {key: each[0] for key, each in usage.items()})
        yield metric("raftkv_limit_max", {key: each[1] for key, each in usage.items()})
        refused = {labels(limit=name): count for name, count in self._refused.items()}
        yield metric("raftkv_limit_refusals_total", refused)
        since = time.monotonic() - _RECENT_S
        reached = {labels(limit=name): int(at > since) for name, at in self._refused_at.items()}
        yield metric("raftkv_limit_reached", reached)

    def _usage(self) -> dict[str, tuple[int, int]]:
        server = self._server
        watches = self._server.watches.limit
        return {
            "leases": (server.host.state.leases.counted, server.leases.limit.max_leases),
            "watches": (watches.used, watches.max_watches),
            "unsent_event_bytes": (watches.unsent_bytes, watches.max_unsent_bytes),
            "unsent_bytes": (server.response_budget.used, server.limits.max_unsent_bytes),
            "waiting_bytes": (self._requests.used, server.limits.max_waiting_bytes),
            "forwarded_writes": (server.link.waiting_writes, MAX_WAITING),
            "tokens": (server.tokens.count, MAX_TOKENS),
            **self._listener.usage(),
        }
