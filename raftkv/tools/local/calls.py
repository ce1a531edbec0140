"""Calls an RPC of one node, and waits for the response."""

from queue import Empty, SimpleQueue

from google.protobuf.message import Message

from raftkv.client.access.access import PLAIN, Access
from raftkv.common.rpc.errors import RpcError
from raftkv.common.system import timed_waits
from raftkv.tools.local.process import NodeProcess
from raftkv.wire.raft_pb2 import StatusReply, StatusRequest


class NoResponse(Exception):
    """The call has failed. The text is the reason."""


def call[Reply: Message](
    address: str, method: str, request: Message, reply: type[Reply], seconds: float, access: Access = PLAIN
) -> Reply:
    """Call a method and return its first reply. Raises NoResponse if the call fails, or takes longer than `seconds`."""
    events: SimpleQueue[bytes | str] = timed_waits.simple_queue()

    def ended(_: bytes, status: RpcError) -> None:
        events.put(f"{status.code.name}: {status.details}")

    # A paused node may respond late, but within the timeout. So silence alone must not end the call earlier.
    begun = access.call(address, method, request.SerializeToString(), ended, events.put, silence_s=2 * seconds)
    try:
        response = events.get(timeout=seconds)
    except Empty:
        raise NoResponse(f"no response within {seconds:g} s") from None
    finally:
        begun.cancel()
    if isinstance(response, str):
        raise NoResponse(response)
    return reply.FromString(response)


class LocalMember(NodeProcess):
    """A node's process, with methods that call its RPCs."""

    access = PLAIN
    """The TLS certificates and the user with which `call` calls the node."""

    def call[Reply: Message](self, method: str, request: Message, reply: type[Reply], seconds: float = 5.0) -> Reply:
        """Call a method of the node. Raises NoResponse."""
        return call(self.address, method, request, reply, seconds, self.access)

    def status(self, seconds: float = 1.0) -> StatusReply | None:
        """Return the node's status, or None if it does not respond."""
        try:
            return self.call("/RaftNode/Status", StatusRequest(), StatusReply, seconds) if self.is_awake else None
        except NoResponse:
            return None
