"""Finds out which process listens at a peer's address, if any."""

from collections.abc import Callable
from contextlib import suppress
from typing import Final

from google.protobuf.message import DecodeError

from raftkv.common.rpc import StatusCode, stream
from raftkv.common.rpc.errors import RpcError
from raftkv.common.rpc.tls.client import Connector
from raftkv.common.rpc.transports import OpenedStream, stream_type
from raftkv.common.system.sockets import REFUSAL_DELAY_S
from raftkv.wire import raft_pb2 as wire

_TIMEOUT_S: Final = 0.3
_CONNECT_S: Final = 2.0 + REFUSAL_DELAY_S
"""The timeout for connecting. It has to allow for a round trip, which a refused connection takes too."""
_ATTEMPTS: Final = 3
_WITHOUT_RESPONSE: Final = StatusCode.UNAVAILABLE, StatusCode.CANCELLED, StatusCode.UNKNOWN
"""The codes with which a transport ends a call although the server may have sent nothing."""


def seems_stopped(address: str, is_former: bool = False) -> bool:
    """Whether `host:port` refuses connections, as it does if nobody listens there. A firewall can refuse them, too.
    Takes a few seconds at most.

    `is_former`: the peer has been given another address since. Then the result is also true if the host can't be
    reached: it may have been switched off after the peer had moved.

    A process that ends closes its sockets one after the other, so the port may accept a connection for a moment longer.
    The system soon resets that connection. Then this function tries again.
    """
    host, _, port = address.rpartition(":")
    is_reached = False
    for _ in range(_ATTEMPTS):
        try:
            with stream.connect((host.strip("[]"), int(port)), _TIMEOUT_S if is_former else _CONNECT_S) as connection:
                is_reached = True
                connection.settimeout(_TIMEOUT_S)
                if connection.recv(1):
                    return False
        except ConnectionRefusedError:
            return True
        except TimeoutError:  # the host can't be reached, or a node listens: it sends nothing before the client does
            break
        except OSError:
            pass
    return is_former and not is_reached


def identify(
    tls: Connector | None, transport: str, address: str, timeout: float, done: Callable[[bytes | None], None]
) -> OpenedStream:
    """Call the node at this address on a new connection, and pass its `Membership.process` to `done`. That is empty if
    the node has sent something else, such as an error, and None if it has sent nothing for `timeout` seconds, or can't
    be reached. Never blocks."""
    replies: list[bytes] = []
    call: OpenedStream | None = None

    def ended(status: RpcError) -> None:
        has_heard = isinstance(call, stream.Stream) and call.has_heard and not call.is_proxied
        process = b"" if has_heard or status.had_no_effect or status.code not in _WITHOUT_RESPONSE else None
        with suppress(IndexError, DecodeError):
            process = wire.IdentifyReply.FromString(replies[0]).process
        done(process)

    open_stream = stream_type(transport)
    call = open_stream(address, "/RaftNode/Identify", replies.append, ended, timeout, silence_s=timeout, tls=tls)
    call.send(b"", is_last=True)
    return call
