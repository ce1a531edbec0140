"""gRPC's health checks (grpc.health.v1.Health): a node is SERVING unless it is hung (node/monitors/disk_monitor.py).

A member without a leader passes, since a load balancer would otherwise drop all members during an election. As in etcd,
the only service name is `""`, which means the whole server.
"""

import threading
from functools import partial

from raftkv.common.rpc import StatusCode
from raftkv.common.rpc.call import Call, Receiver, at_end
from raftkv.common.rpc.errors import RpcError
from raftkv.common.rpc.loop import Loop
from raftkv.common.rpc.methods import Methods
from raftkv.server.api.ordered_stream import OrderedStreamHandler
from raftkv.wire.standard.health_pb2 import HealthCheckRequest, HealthCheckResponse


def register_health(methods: Methods, loop: Loop) -> Health:
    health = Health()
    methods.unary("/grpc.health.v1.Health/Check", HealthCheckRequest, health.check, None, None, loop)
    methods.bidirectional("/grpc.health.v1.Health/Watch", health.begin_watch, loop)
    return health


class Health:
    """The node's health status, and the calls that watch it. Safe from any thread."""

    def __init__(self) -> None:
        self._response = HealthCheckResponse(status=HealthCheckResponse.SERVING)
        self._watches: set[Call] = set()
        self._lock = threading.RLock()  # keeps a watch's first response and the changes in order

    def update(self, is_serving: bool) -> None:
        """Set the status, and tell the watches if it has changed."""
        status = HealthCheckResponse.SERVING if is_serving else HealthCheckResponse.NOT_SERVING
        with self._lock:
            if status != self._response.status:
                self._response = HealthCheckResponse(status=status)
                for call in [*self._watches]:
                    call.send(self._response.SerializeToString())

    def check(self, request: HealthCheckRequest, _: Call) -> HealthCheckResponse:
        if request.service:
            raise RpcError(StatusCode.NOT_FOUND, "unknown service")
        return self._response

    def begin_watch(self, call: Call) -> Receiver:
        """Report the status and its changes. The request stays pending until the client ends the call or the node
        stops. Further requests of the call get no response, because responses that the client does not read could fill
        the memory."""

        def report(request: HealthCheckRequest, _: object) -> None:
            if request.service:
                call.send(HealthCheckResponse(status=HealthCheckResponse.SERVICE_UNKNOWN).SerializeToString())
                return
            with self._lock:
                self._watches.add(call)
                call.send(self._response.SerializeToString())
            at_end(call, partial(self._watches.discard, call))

        return OrderedStreamHandler(call, HealthCheckRequest, report)
