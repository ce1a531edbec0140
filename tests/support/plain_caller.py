"""A client of a single node that knows only the text form of requests."""

from pathlib import Path

import grpc

from raftkv.wire import raft_pb2 as wire


def open_channel(address: str, options: list[tuple[str, int]], ca: Path | None = None, *own: Path) -> grpc.Channel:
    if ca is None:
        return grpc.insecure_channel(address, options)
    certificate, key = [file.read_bytes() for file in own] or (None, None)
    return grpc.secure_channel(address, grpc.ssl_channel_credentials(ca.read_bytes(), key, certificate), options)


class PlainCaller:
    """Calls a single node. It never follows a leader, and never repeats a call."""

    def __init__(self, address: str, ca: Path | None = None, *own: Path) -> None:
        """With `ca`, it connects with TLS. `own` are its certificate and its key."""
        self.metadata: tuple[tuple[str, str], ...] = ()
        """Sent with each call."""
        options = [
            ("grpc.enable_http_proxy", 0),
            ("grpc.use_local_subchannel_pool", 1),
            ("grpc.initial_reconnect_backoff_ms", 50),
            ("grpc.max_reconnect_backoff_ms", 100),
            ("grpc.min_reconnect_backoff_ms", 1000),
            ("grpc.max_receive_message_length", -1),
        ]
        self.channel = open_channel(address, options, ca, *own)
        self.serve: grpc.UnaryUnaryMultiCallable[wire.ServeClientRequest, wire.ServeClientReply] = (
            self.channel.unary_unary(
                "/RaftNode/ServeClient",
                request_serializer=wire.ServeClientRequest.SerializeToString,
                response_deserializer=wire.ServeClientReply.FromString,
            )
        )
        self._status: grpc.UnaryUnaryMultiCallable[wire.StatusRequest, wire.StatusReply] = self.channel.unary_unary(
            "/RaftNode/Status",
            request_serializer=wire.StatusRequest.SerializeToString,
            response_deserializer=wire.StatusReply.FromString,
        )

        self._transfer: grpc.UnaryUnaryMultiCallable[wire.TransferLeadershipRequest, wire.TransferLeadershipReply] = (
            self.channel.unary_unary(
                "/RaftNode/TransferLeadership",
                request_serializer=wire.TransferLeadershipRequest.SerializeToString,
                response_deserializer=wire.TransferLeadershipReply.FromString,
            )
        )

    def ask(self, request: str, timeout: float = 5.0) -> wire.ServeClientReply:
        """The response to `SET key value`, `GET key`, ... Raises grpc.RpcError."""
        return self.serve(wire.ServeClientRequest(request=request), timeout=timeout, metadata=self.metadata)

    def begin(self, request: str, timeout: float = 5.0) -> grpc.Future[wire.ServeClientReply]:
        """The same without waiting."""
        return self.serve.future(wire.ServeClientRequest(request=request), timeout=timeout, metadata=self.metadata)

    def status(self, timeout: float = 1.0) -> wire.StatusReply:
        """Raises grpc.RpcError."""
        return self._status(wire.StatusRequest(), timeout=timeout, metadata=self.metadata)

    def begin_transfer(self, target: int = 0, timeout: float = 5.0) -> grpc.Future[wire.TransferLeadershipReply]:
        """Ask the node to transfer leadership, without waiting; 0: to any member."""
        return self._transfer.future(
            wire.TransferLeadershipRequest(target=target), timeout=timeout, metadata=self.metadata
        )

    def begin_status(self, timeout: float = 1.0) -> grpc.Future[wire.StatusReply]:
        """The same without waiting."""
        return self._status.future(wire.StatusRequest(), timeout=timeout, metadata=self.metadata)
