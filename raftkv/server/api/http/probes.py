"""Serves /health, and /livez and /readyz with the checks, options and texts of etcd 3.6.

Liveness depends only on this process, because a restart can't fix anything else: restarting the survivors of an outage
would only prolong it.
"""

import json
from collections.abc import Sequence
from functools import partial
from typing import Final
from urllib.parse import parse_qs

from raftkv.common.rpc.errors import RpcError
from raftkv.core.raft import durability, stalls
from raftkv.core.state.etcd.requests import is_corrupt
from raftkv.server.api.etcd_names import alarm_name
from raftkv.server.api.http.activity_metrics import HealthChecks
from raftkv.server.api.http.session import Handle, HttpRequest, Response
from raftkv.server.services.admission.states import Kind, State
from raftkv.server.services.failures import DISK_HANGS, NOT_FOR_LEARNERS
from raftkv.server.services.server import Server
from raftkv.server.services.steps import Steps, run_steps

_PROBES: Final = {
    "/livez": ("serializable_read",),
    "/readyz": ("data_corruption", "serializable_read", "linearizable_read", "non_learner"),
}
_TEXT: Final = "text/plain; charset=utf-8"


class Probes:
    def __init__(self, server: Server, results: HealthChecks) -> None:
        self._results = results
        self._host = server.host
        self._proposer = server.proposer
        self._serving_state = server.serving_state
        self.pages: dict[str, Handle] = {"/health": self._serve_health}
        for path, names in _PROBES.items():
            self.pages[path] = partial(self._serve_probe, names)
            self.pages.update({f"{path}/{name}": partial(self._serve_probe, (name,)) for name in names})

    def _serve_health(self, request: HttpRequest, response: Response) -> None:
        def respond(outcome: str | RpcError) -> None:
            reason = outcome.details if isinstance(outcome, RpcError) else outcome
            self._results.health[not reason] += 1
            body = {"health": "false" if reason else "true", "reason": reason}
            response.respond(503 if reason else 200, json.dumps(body, separators=(",", ":")).encode())

        run_steps(self._check_health(parse_qs(request.query)), respond)

    def _check_health(self, options: dict[str, list[str]]) -> Steps[str]:
        """A member is healthy if there is a leader whose entries arrive and can be stored, a linearizable read
        succeeds, and there is no alarm. The options can leave out some of these conditions, as in etcd. Returns or
        raises the problem, if there is one."""
        is_local = options.get("serializable") == ["true"]
        if not is_local and (stall := self._host.status().replication_stall):
            return stalls.PROBLEMS[stall]
        if not is_local and self._host.refuses_writes():
            return durability.NO_MAJORITY
        # Kubernetes restarts a member whose serializable check fails, which must not interrupt a repair.
        kind = Kind.STATUS if is_local else Kind.LINEARIZABLE_READ
        if refusal := self._serving_state.refusal(kind, requires_leader=not is_local):
            return refusal.details
        alarms = yield partial(self._proposer.read, lambda machine: {*machine.alarms}, None, serializable=is_local)
        names = map(alarm_name, sorted({kind for _, kind in alarms}))
        return ", ".join(f"ALARM {name}" for name in names if name not in options.get("exclude", []))

    def _serve_probe(self, names: Sequence[str], request: HttpRequest, response: Response) -> None:
        run_steps(self._run_probe(names, request, response))

    def _run_probe(self, names: Sequence[str], request: HttpRequest, response: Response) -> Steps[None]:
        options = parse_qs(request.query, keep_blank_values=True)
        lines = ""
        has_failed = False
        probe = request.path.split("/")[1]
        for name in [name for name in names if name not in options.get("exclude", [])]:
            try:
                problem = yield from self._check(probe, name)
            except RpcError as error:
                problem = error.details
            self._results.add(probe, name, not problem)
            lines += f"[-]{name} failed: {problem}\n" if problem else f"[+]{name} ok\n"
            has_failed = has_failed or bool(problem)
        if has_failed:
            response.respond(503, lines.encode(), _TEXT)
        else:
            response.respond(200, f"{lines}ok\n".encode() if "verbose" in options else b"ok", _TEXT)

    def _check(self, probe: str, name: str) -> Steps[str]:
        """Run one check. Return or raise the problem, if there is one."""
        status = self._host.status()
        if name == "non_learner":
            return "" if status.has_vote else NOT_FOR_LEARNERS.details
        if probe == "readyz" and self._serving_state.state is State.HUNG:  # each read would wait for its timeout
            return DISK_HANGS.details
        is_local = name != "linearizable_read"
        if not is_local:
            # Ask for the verdict on a local read, since a learner is refused linearizable ones. As in etcd, a learner
            # has to pass this check, and to fail only `non_learner`.
            if refusal := self._serving_state.refusal(Kind.LOCAL_READ, requires_leader=True):
                return refusal.details
            if wait_ms := status.lease_wait_ms:
                return f"this leader waits {wait_ms} ms more until the lease of an earlier leader has ended"
        has_alarm = yield partial(self._proposer.read, is_corrupt, None, serializable=is_local)
        return "alarm activated: CORRUPT" if has_alarm and name == "data_corruption" else ""
