"""Runs the checks of the command DOCTOR inside a node, for the node's web page."""

import threading
from concurrent.futures import Future
from dataclasses import asdict
from queue import Empty, SimpleQueue
from typing import Any, Final

from raftkv.client.failures import OTHER_CLUSTER
from raftkv.client.runtime.threads import start
from raftkv.common.rpc import StatusCode
from raftkv.common.rpc.errors import RpcError
from raftkv.common.system import timed_waits
from raftkv.server.api.http.exposition import private_names
from raftkv.server.api.http.metrics import Metrics
from raftkv.server.services.member_calls import call_member
from raftkv.server.services.server import Server
from raftkv.tools.doctor.diagnosis import report_on
from raftkv.tools.doctor.view import ExaminedCluster, ExaminedMember, examine
from raftkv.wire.raft_pb2 import StatusRequest

_TIMEOUT_S: Final = 6.0
"""The timeout of a status call. It allows for three round trips, as TLS needs, on the slowest link that a cluster
supports.
"""


class PageReport:
    """Examines the cluster when the web page asks, and does nothing between requests. Safe from any thread."""

    def __init__(self, server: Server, metrics: Metrics) -> None:
        self._metrics = metrics
        self._host = server.host
        self._profiles = server.profiles
        self._lock = threading.Lock()
        self._reports: dict[bool, Future[dict[str, Any]]] = {}
        """The latest report with the quotas, and the latest without them."""

    def report(self, shows_quotas: bool) -> Future[dict[str, Any]]:
        """Return a future for the report as a JSON object, which takes a little more than a second.

        Callers share an examination that is in progress, so many open pages cost no more than one. Raises NotApplied if
        the system can't start a thread.
        """
        with self._lock:
            if shows_quotas not in self._reports or self._reports[shows_quotas].done():
                self._reports[shows_quotas] = start(self._diagnose, shows_quotas)
            return self._reports[shows_quotas]

    def _diagnose(self, shows_quotas: bool) -> dict[str, Any]:
        asked = [start(self._examine, id, address) for id, address in sorted(self._profiles.client_addresses().items())]
        members = [each.result() for each in asked]
        if not shows_quotas:  # the statuses were requested with a member's rights, so they include everything
            hidden = private_names(self._metrics.collect())
            for member in members:
                metrics = member.reply.examination.metrics
                for name in [name for name in metrics if name.partition("{")[0] in hidden]:
                    del metrics[name]
        report = report_on(ExaminedCluster(members))
        return {"summary": report.summary, "findings": [asdict(finding) for finding in report.findings]}

    def _examine(self, id: int, address: str) -> ExaminedMember:
        member = examine(id, address, self._status)
        ours = self._host.membership.cluster_id
        is_foreign = ours and member.reply.cluster_id not in (b"", ours)
        return ExaminedMember(id, address, failure=OTHER_CLUSTER) if is_foreign else member

    def _status(self, id: int, request: StatusRequest) -> bytes:
        ends: SimpleQueue[tuple[bytes, RpcError]] = timed_waits.simple_queue()
        address = self._host.membership.address_of(id)
        call = call_member(self._host, address, "Status", request, lambda message, status: ends.put((message, status)))
        try:
            message, status = ends.get(timeout=_TIMEOUT_S)
        except Empty:
            call.cancel()
            raise RpcError(StatusCode.DEADLINE_EXCEEDED, "no response in time") from None
        if status.code is not StatusCode.OK:
            raise status.new()
        return message
