"""Serves the status page at / and its data, such as /raft.json and /doctor.json.

The data are an `ObservedCluster`: what can be seen of the cluster at one time (raftkv/server/web/observed.py). A member
that gets a request for /raft.json asks the other members for their state. The page reads keys through the JSON gateway.

The member asks at most four times a second, and only while requests arrive. To get only new events from /raft.json, a
program adds two query parameters: `run` from the previous response, and `after` with the number of its last event. To
get only new `traffic`, it passes that response's `time` as `since`.
"""

__lazy_modules__ = ["raftkv.server.web.document"]

import json
from base64 import b64encode
from collections.abc import Callable, Iterable, Iterator
from concurrent.futures import Future
from functools import cache, partial
from typing import Any, Final
from urllib.parse import parse_qs

from raftkv.common.protocol.json_fields import MAX_EXCEPTION_MESSAGE_BYTES, mark_cut
from raftkv.common.protocol.member_call import Done
from raftkv.common.protocol.schedule_records import Run
from raftkv.common.rpc import StatusCode
from raftkv.common.rpc.errors import RpcError
from raftkv.core.state.auth.rights import ALL_KEYS
from raftkv.core.state.pauses import join_slowly
from raftkv.server.api.http.session import Headers, HttpCaller, HttpRequest, Response
from raftkv.server.services.auth.callers import Caller
from raftkv.server.services.member_calls import call_member
from raftkv.server.services.observation.holders import LockClients
from raftkv.server.services.server import Server
from raftkv.server.web.document import document, security_headers
from raftkv.server.web.observer import Observer, parse_query
from raftkv.wire import raft_pb2 as wire

_NOT_KEPT: Final = (("Cache-Control", "no-store"), ("X-Content-Type-Options", "nosniff"))
_LEADER_S: Final = 2.0
"""How long /queues.json waits for the leader's log time."""


class Observation:
    def __init__(self, server: Server, diagnose: Callable[[bool], Future[dict[str, Any]]]) -> None:
        """`diagnose` begins the checks of DOCTOR, whose report is JSON. Its argument says whether the report may show
        the quotas. Its first call imports the modules of these checks."""
        self._host = server.host
        self._callers = server.callers
        self._run_in_background = server.run_in_background
        self._queues = server.queues
        self._holders = server.holders
        self._schedules = server.schedules
        self._space = server.space
        self._diagnose = diagnose
        self._observer = Observer(server.profiles.client_addresses, self._ask)
        self.close = self._observer.close
        self.pages = {
            "/": self._show_page,
            "/raft.json": self._show_moment,
            "/doctor.json": self._show_findings,
            "/lock.json": self._show_lock,
            "/queues.json": self._show_queues,
            "/schedules.json": self._show_schedules,
            "/usage.json": self._show_usage,
        }

    def _show_page(self, _: HttpRequest, response: Response) -> None:
        def respond() -> None:
            page, headers = _page(self._host.membership.me)
            response.respond(200, page, "text/html; charset=utf-8", headers)

        self._respond_later(response, respond)  # the first call of `_page` imports modules and reads files

    def _respond_later(self, response: Response, work: Callable[[], None]) -> None:
        def attempt() -> None:
            try:
                work()
            except Exception:
                response.session.abort()  # else the client would wait for ever
                raise

        self._run_in_background(attempt)

    def _admit(self, request: HttpRequest, response: Response) -> Caller | None:
        """Return the caller, or refuse the request and return None. While authentication is enabled, the client must
        log in as a user, as for the RPC `Status`."""
        try:
            return self._callers.identify(HttpCaller(request))
        except RpcError as denied:
            headers = _with_authentication(is_enabled=self._callers.state.auth.enabled)
            response.respond(401, json.dumps({"error": denied.details}).encode(), headers=headers)
            return None

    def _show_findings(self, request: HttpRequest, response: Response) -> None:
        def respond(report: Future[dict[str, Any]]) -> None:
            error = report.exception()
            content = {"error": str(error)} if error else report.result()
            response.respond(503 if error else 200, json.dumps(content).encode(), headers=_NOT_KEPT)

        if caller := self._admit(request, response):
            shows_quotas = caller.rights.may_read(*ALL_KEYS)
            self._respond_later(response, lambda: self._diagnose(shows_quotas).add_done_callback(respond))

    def _show_moment(self, request: HttpRequest, response: Response) -> None:
        if (caller := self._admit(request, response)) is None:
            return
        headers = _with_authentication(is_enabled=not caller.is_unchecked)
        try:
            asked = parse_query(request.query)
        except ValueError:
            response.respond(400, b'{"error":"after and since are numbers"}', headers=_NOT_KEPT)
            return

        def respond() -> None:
            observed = self._observer.observe(*asked)
            response.respond(200, _as_json(observed), headers=headers)

        self._respond_later(response, respond)  # `observe` may wait for the other members

    def _respond_with(self, response: Response, encode: Callable[[Any], bytes], outcome: object) -> None:
        def respond() -> None:
            if isinstance(outcome, RpcError):
                response.respond(503, json.dumps({"error": outcome.details}).encode(), headers=_NOT_KEPT)
            else:
                response.respond(200, encode(outcome), headers=_NOT_KEPT)

        self._respond_later(response, respond)  # use another thread, since this one holds the replica's lock

    def _show_usage(self, request: HttpRequest, response: Response) -> None:
        if caller := self._admit(request, response):
            prefix = _parameter(request, "prefix")
            respond = partial(self._respond_with, response, lambda usage: _as_json(_describe_usage(usage)))
            self._space.usage(wire.UsageRequest(prefix=prefix), caller, respond, serializable=True)

    def _show_lock(self, request: HttpRequest, response: Response) -> None:
        if caller := self._admit(request, response):
            respond = partial(self._respond_with, response, _encode_lock)
            self._holders.of_own_copy(_parameter(request, "name"), caller, respond)

    def _show_schedules(self, request: HttpRequest, response: Response) -> None:
        if caller := self._admit(request, response):
            self._schedules.read_own_copy(caller, partial(self._respond_with, response, _encode_schedules))

    def _show_queues(self, request: HttpRequest, response: Response) -> None:
        if (caller := self._admit(request, response)) is None:
            return
        respond = partial(self._respond_with, response, _encode_queues)

        def count(status_of_leader: bytes = b"", _: RpcError | None = None) -> None:
            time_ms = wire.StatusReply.FromString(status_of_leader).log_time_ms
            self._queues.count_own_copy(caller, time_ms, respond)

        leader = self._host.status().leader_id
        if leader != self._host.membership.me and (address := self._host.membership.address_of(leader)):
            call_member(self._host, address, "Status", wire.StatusRequest(), count, _LEADER_S)
        else:
            count()

    def _ask(self, member: int, address: str, request: wire.StatusRequest, done: Done) -> Callable[[], object]:
        if member == self._host.membership.me:
            done(
                wire.StatusReply(view=self._host.monitor.view(request.view)).SerializeToString(),
                RpcError(StatusCode.OK, ""),
            )
            return lambda: None
        address = self._host.membership.address_of(member) or address
        return call_member(self._host, address, "Status", request, done).cancel


def _with_authentication(*, is_enabled: bool) -> Headers:
    """Return headers that tell a page whether authentication is on. While it is off, a token is ignored, and a login
    does not help against a refusal."""
    return (*_NOT_KEPT, ("Raftkv-Authentication", "on" if is_enabled else "off"))


def _as_json(value: object) -> bytes:
    return json.dumps(value, separators=(",", ":")).encode()


def _parameter(request: HttpRequest, name: str) -> bytes:
    return parse_qs(request.query, encoding="latin-1").get(name, [""])[0].encode("latin-1", "replace")


def _encode_list(name: bytes, parts: Iterable[list[dict[str, Any]]]) -> bytes:
    """Encode a JSON object that has a single list. The list is encoded in parts, so that only a few items exist as
    Python objects at a time.
    """

    def pieces() -> Iterator[bytes]:
        yield b'{"%s":[' % name
        for number, part in enumerate(filter(None, parts)):
            items = _as_json(part)[1:-1]
            yield b"," + items if number else items
        yield b"]}"

    return join_slowly(pieces())


def _encode_queues(parts: list[bytes]) -> bytes:
    responses = map(wire.QueuesResponse.FromString, parts)
    return _encode_list(b"queues", ([*map(_describe_queue, each.queues)] for each in responses))


def _encode_schedules(pages: list[wire.SchedulesResponse]) -> bytes:
    return _encode_list(b"schedules", ([*map(_describe_schedule, page.schedules)] for page in pages))


def _encode_lock(lock: LockClients) -> bytes:
    # The page shows only the beginning of a value.
    clients = [{"lease": str(lease), "value": b64encode(value[:100]).decode()} for lease, value in lock.first]
    return _as_json({"kind": lock.kind, "clients": clients, "count": lock.total})


def _describe_schedule(schedule: wire.Schedule) -> dict[str, Any]:
    plain = "kind", "expression", "timezone", "interval", "state", "running_since", "next_due"
    run = {field: getattr(schedule.last_run, field) for field in Run._fields}
    run["message"] = mark_cut(run["message"], MAX_EXCEPTION_MESSAGE_BYTES)
    return {
        "name": b64encode(schedule.name).decode(),
        **{field: getattr(schedule, field) for field in plain},
        "process": b64encode(schedule.holder.process).decode() if schedule.holder.lease else None,
        "last_run": run if schedule.HasField("last_run") else None,
    }


def _describe_queue(queue: wire.QueuesResponse.Queue) -> dict[str, Any]:
    counts = {state: getattr(queue, state) for state in ("waiting", "running", "delayed", "failed", "is_paused")}
    holds = [{"process": b64encode(hold.process).decode(), "held": hold.held_ms / 1000} for hold in queue.health.holds]
    return {
        "name": b64encode(queue.name).decode(),
        **counts,
        "running_limit": queue.running_limit or None,
        "rate_limit": queue.rate_limit or None,
        "expired": queue.health.expired,
        "oldest_age": queue.oldest_age_ms / 1000,
        "holds": holds,
    }


def _describe_usage(usage: wire.UsageResponse) -> dict[str, Any]:
    parts = [{"name": b64encode(each.name).decode(), "keys": each.keys, "size": each.size} for each in usage.parts]
    quotas = [
        {"prefix": b64encode(each.prefix).decode(), "size": each.size, "max_bytes": each.max_bytes, "evict": each.evict}
        for each in usage.quotas
    ]
    return {"keys": usage.keys, "size": usage.size, "parts": parts, "quotas": quotas}


@cache
def _page(node: int) -> tuple[bytes, tuple[tuple[str, str], ...]]:
    html = document("node", data={"node": node}, title=f"raftkv node {node}")
    return html.encode(), tuple(security_headers(html).items())
