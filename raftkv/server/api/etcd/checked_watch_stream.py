"""Checks that the user of a stream of watches may read the watched keys.

All events are sent by the thread of the `EventHub`. After each change of users or roles, this thread checks the
stream's watches again before it sends more events to the stream. If the user has lost the right to read the keys of a
watch, the watch ends, and shows nothing that was written after the change.
"""

from collections.abc import Callable

from raftkv.common.rpc.call import Call
from raftkv.common.rpc.errors import RpcError
from raftkv.server.api.call_meter import CallMeter
from raftkv.server.api.etcd.watch_stream import WatchStream
from raftkv.server.services.auth.callers import Caller, Callers
from raftkv.server.services.auth.permissions import ReadKeys, permissions_of
from raftkv.server.services.failures import go_name
from raftkv.server.services.observation.clients import ClientRecord
from raftkv.server.services.observation.traffic import Traffic
from raftkv.server.services.watches.hub import EventHub
from raftkv.wire.etcd.rpc_pb2 import ResponseHeader, WatchCreateRequest, WatchRequest


class CheckedWatchStream(WatchStream):
    def __init__(
        self,
        hub: EventHub,
        header: Callable[[int], ResponseHeader],
        call: Call,
        callers: Callers,
        traffic: Traffic,
        record: ClientRecord | None,
        request_type: type[WatchRequest],
    ) -> None:
        super().__init__(hub, header, call, record, request_type)
        self._client = call
        self._traffic = traffic
        self._callers = callers
        self._caller: Caller | None = None
        """The user who made the call, and so created all its watches. None until a watch is checked."""
        self._checked_under = callers.state.auth

    @property
    def is_full(self) -> bool:
        """Also true after a change of users or roles, until the watches are checked again: a full stream gets no
        events."""
        return self._checked_under is not self._callers.state.auth or super().is_full

    def _create(self, request: WatchCreateRequest) -> None:
        meter = CallMeter(self._traffic, self._client, "watch", request)
        try:
            if not self._callers.state.auth.enabled:  # it has been disabled since the call began
                self._callers.admit(self._client)
            else:
                caller = meter.caller = self._callers.identify(self._client)
                caller.require(permissions_of(request))
                self._caller = caller
                self._user = caller.name
        except RpcError as denied:
            meter.error = denied.new()
            meter.end()
            self._refuse(_print(denied))
        else:
            meter.end()
            super()._create(request)

    def check_soon(self) -> None:
        """Check the watches again, because users or roles have changed. Safe from any thread."""
        self._hub.run_soon(self._check)

    def _check(self) -> None:
        auth = self._callers.state.auth
        for watcher in [*self._watchers.values()] if auth.enabled or self._caller is not None else ():
            try:
                # There is no caller yet if all watches were created while authentication was disabled.
                self._caller = self._callers.identify(self._client) if self._caller is None else self._caller.renewed()
                self._caller.require([ReadKeys(watcher.start, watcher.end)])
            except RpcError as denied:
                self.end_watch(watcher, _print(denied))
        self._checked_under = auth
        self._hub.notify()


def _print(failure: RpcError) -> str:
    """The error as Go prints it. Clients look for parts of this text."""
    return f"rpc error: code = {go_name(failure.code)} desc = {failure.details}"
