"""gRPC's health checks (grpc.health.v1.Health): a node that can respond to them is SERVING.

As in etcd, the only service name is `""`, which means the whole server.
"""

from __future__ import annotations

from raftkv.api.ordered_stream import OrderedStreamHandler
from raftkv.rpc import StatusCode
from raftkv.rpc.call import Call, Receiver
from raftkv.rpc.errors import RpcError
from raftkv.rpc.loop import Loop
from raftkv.rpc.methods import Methods
from raftkv.wire.standard import health_pb2 as wire


def register_health(methods: Methods, loop: Loop) -> None:
    methods.unary("/grpc.health.v1.Health/Check", wire.HealthCheckRequest, _check, None, None, loop)
    methods.bidirectional("/grpc.health.v1.Health/Watch", _begin_watch, loop)


def _check(request: wire.HealthCheckRequest, _: Call) -> wire.HealthCheckResponse:
    if request.service:
        raise RpcError(StatusCode.NOT_FOUND, "unknown service")
    return wire.HealthCheckResponse(status=wire.HealthCheckResponse.SERVING)


def _begin_watch(call: Call) -> Receiver:
    """Report the state once, since it does not change. The request stays pending until the client ends the call or the
    node stops. So further requests get no response: responses that the client does not read could fill the memory."""

    def report(request: wire.HealthCheckRequest, _: object) -> None:
        response = wire.HealthCheckResponse
        status = response.SERVICE_UNKNOWN if request.service else response.SERVING
        call.send(response(status=status).SerializeToString())

    return OrderedStreamHandler(call, wire.HealthCheckRequest, report)
