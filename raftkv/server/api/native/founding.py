"""Serves the RPC Found, with which `raftkv init` examines the founders, and permits them to elect a first leader.

A member passes the call on to the founder that it names, so the administrator needs to reach only one of them.
"""

from typing import Final

from raftkv.common.rpc import StatusCode
from raftkv.common.rpc.call import Call, at_end, fail_call
from raftkv.common.rpc.errors import RpcError
from raftkv.server.api.authenticator import Authenticator, check_authorization
from raftkv.server.api.listener import Listener
from raftkv.server.peers.transport.status_poll import status_for_peers
from raftkv.server.services.auth.authorize import Authorization
from raftkv.server.services.auth.permissions import Administer
from raftkv.server.services.member_calls import call_member
from raftkv.server.services.server import Server
from raftkv.wire import raft_pb2 as wire

_PATH: Final = "/RaftNode/Found"
_SILENCE_S: Final = 4.0


class FoundingCalls:
    def __init__(self, server: Server, authenticator: Authenticator, listener: Listener) -> None:
        self._host = server.host
        self._is_enabled = server.limits.needs_init
        self._authenticator = authenticator
        listener.methods.unary(_PATH, wire.FoundRequest, self._serve, None, listener.calls, listener.client_loop)

    def _serve(self, request: wire.FoundRequest, call: Call) -> None:
        check_authorization(_PATH, Authorization(self._authenticator.identify(_PATH, call), [Administer()]))
        # Without the setting FOUNDING = init, and without users, any client passes for the administrator, so this node
        # can't vouch for the caller.
        if not self._is_enabled:
            raise RpcError(StatusCode.FAILED_PRECONDITION, "the node lacks the setting FOUNDING = init")
        host = self._host
        membership = self._host.membership
        if request.member not in (0, membership.me):
            self._pass_on(request, call)
            return
        if request.permitted_process == membership.process:
            host.founding.permit()
        reply = wire.FoundReply(
            status=status_for_peers(membership, host.status()),
            process=membership.process,
            has_users=host.state.auth.enabled,
            obstacle=host.founding.obstacle,
        )
        call.respond(reply.SerializeToString())

    def _pass_on(self, request: wire.FoundRequest, call: Call) -> None:
        def respond(data: bytes, status: RpcError) -> None:
            if status.code is StatusCode.OK:
                call.respond(data)
            else:
                fail_call(call, RpcError(StatusCode.UNAVAILABLE, status.details or status.code.name))

        if not (address := self._host.membership.address_of(request.member)):
            raise RpcError(StatusCode.NOT_FOUND, f"node {self._host.member_id} knows no member {request.member}")
        passed = wire.FoundRequest(permitted_process=request.permitted_process)
        at_end(call, call_member(self._host, address, "Found", passed, respond, _SILENCE_S).cancel)
