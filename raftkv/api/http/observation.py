"""Shows Raft at work: the page / and its data, /raft.json and /doctor.json.

The data are a `Moment`: what can be seen of the cluster at one time (raftkv/view/moment.py). A member that gets a
request for /raft.json asks the other members for their state. The page reads keys through the JSON gateway.
"""

from __future__ import annotations

import json
from collections.abc import Callable
from concurrent.futures import Future
from functools import cache, cached_property, partial
from typing import TYPE_CHECKING, Any, Final
from urllib.parse import parse_qs

from raftkv.api.http.session import HttpCaller, Request, Response
from raftkv.protocol.member_call import Done, MemberCall
from raftkv.rpc import StatusCode
from raftkv.rpc.transports import stream_type
from raftkv.server.access.callers import Callers, Denied, proof_of_membership
from raftkv.server.host import Host, RunInBackground
from raftkv.view.document import document, security_headers
from raftkv.view.observer import Answer, Observer
from raftkv.wire import raft_pb2 as wire

if TYPE_CHECKING:
    from raftkv.doctor.findings import Findings

_NOT_KEPT: Final = (("Cache-Control", "no-store"), ("X-Content-Type-Options", "nosniff"))


class Observation:
    def __init__(self, host: Host, callers: Callers, run_in_background: RunInBackground) -> None:
        self._host = host
        self._callers = callers
        self._run_in_background = run_in_background
        self._observer = Observer(lambda: host.membership.addresses, self._ask)
        self.close = self._observer.close
        self.pages = {"/": self._show_page, "/raft.json": self._show_moment, "/doctor.json": self._show_findings}

    def _show_page(self, _: Request, response: Response) -> None:
        page, headers = _page()
        response.respond(200, page, "text/html; charset=utf-8", headers)

    def _admit(self, request: Request, response: Response) -> bool:
        """While authentication is enabled, the client must log in as a user, as for the RPC `Status`. Returns False if
        the request has been refused."""
        try:
            if self._callers.state.auth.enabled:
                self._callers.identify(HttpCaller(request))
        except Denied as denied:
            response.respond(401, json.dumps({"error": denied.failure.text}).encode(), headers=_NOT_KEPT)
            return False
        return True

    @cached_property
    def _findings(self) -> Findings:
        from raftkv.doctor.findings import Findings  # here, because most nodes never show their page

        return Findings(lambda: self._host.membership.addresses, self._call_status)

    def _show_findings(self, request: Request, response: Response) -> None:
        def answer(report: Future[dict[str, Any]]) -> None:
            error = report.exception()
            content = {"error": str(error)} if error else report.result()
            response.respond(503 if error else 200, json.dumps(content).encode(), headers=_NOT_KEPT)

        if self._admit(request, response):
            self._findings.report().add_done_callback(answer)

    def _show_moment(self, request: Request, response: Response) -> None:
        if not self._admit(request, response):
            return
        options = {name: values[-1] for name, values in parse_qs(request.query).items()}
        try:
            after = int(options.get("after", 0))
            since = float(options["since"]) if "since" in options else None
        except ValueError:
            response.respond(400, b'{"error":"after and since are numbers"}', headers=_NOT_KEPT)
            return

        def answer() -> None:
            moment = self._observer.moment(options.get("run", ""), after, since)
            response.respond(200, json.dumps(moment, separators=(",", ":")).encode(), headers=_NOT_KEPT)

        self._run_in_background(answer)  # `moment` may wait for the other members

    def _ask(self, member: int, address: str, request: wire.StatusRequest, answer: Answer) -> Callable[[], object]:
        if member == self._host.membership.me:
            answer(wire.StatusReply(view=self._host.view(request.view)))
            return lambda: None

        def done(message: bytes, code: StatusCode, details: str) -> None:
            answer(wire.StatusReply.FromString(message) if code is StatusCode.OK else details or code.name)

        return self._call_status(address, request, done)

    def _call_status(self, address: str, request: wire.StatusRequest, done: Done) -> Callable[[], object]:
        headers = proof_of_membership(self._host.state.auth)
        membership = self._host.membership
        open_stream = partial(stream_type(membership.transport), tls=membership.tls, metadata=headers)
        return MemberCall(address, "Status", request.SerializeToString(), done, open_stream=open_stream).cancel


@cache
def _page() -> tuple[bytes, tuple[tuple[str, str], ...]]:
    html = document("node")
    return html.encode(), tuple(security_headers(html).items())
