"""Calls between simulated processes, each on a connection of its own.

Messages arrive in the order in which they were sent. When one does not get through, the connection is broken, and each
side hears of it at a time of its own. So the links' cuts, clogs and losses concern these calls, too.
"""

from collections import deque
from collections.abc import Callable, Sequence
from types import SimpleNamespace
from typing import Protocol

from raftkv.common.rpc import StatusCode
from raftkv.common.rpc.call import Receiver
from raftkv.common.rpc.errors import RpcError
from raftkv.common.rpc.sockets.accounts import MEMBERS
from raftkv.common.rpc.sockets.ports import SHARED
from tests.harness.simulation.network import Network
from tests.harness.simulation.plan import Plan
from tests.harness.simulation.world import World

type Action = Callable[[], None]
type Ended = Callable[[RpcError], None]


class Process(Protocol):
    """One end of a connection."""

    name: str

    @property
    def is_over(self) -> bool: ...
    @property
    def is_paused(self) -> bool: ...
    @property
    def latency(self) -> float:
        """Seconds until what it sends now leaves."""

    def carry_out(self, action: Action) -> None:
        """Let it do something."""


class Server(Process, Protocol):
    def begin(self, path: str, call: ServerCall) -> Receiver:
        """Raises RpcError."""


class Connections:
    def __init__(self, world: World, network: Network, plan: Plan) -> None:
        self.world = world
        self.network = network
        self.step = plan.step
        self.delay = plan.network_delay
        self.rng = world.random("etcd/connections")
        self.servers: dict[str, Server] = {}
        """The running members, by name."""
        self.leadership = 0, 0.0
        """The latest term in which a leader has served, and since when."""
        self._calls: dict[ClientCall, None] = {}

    def connect(
        self, source: Process, target: str, path: str, received: Callable[[bytes], None], ended: Ended
    ) -> ClientCall:
        """Begin a call. `received` gets each response, `ended` the status, unless the client cancels the call."""
        call = ClientCall(self, source, received, ended)
        server = self.servers.get(target)
        if server is None:
            call.is_broken = True
            self.tell(source, lambda: call.end(StatusCode.UNAVAILABLE, "nobody is there"))
        else:
            self._calls[call] = None
            call.reach(server, path)
        return call

    def process_ended(self, process: Process) -> None:
        for call in [call for call in self._calls if process in (call.source, call.target)]:
            call.break_off()

    def forget(self, call: ClientCall) -> None:
        self._calls.pop(call, None)

    def tell(self, process: Process, action: Action, within: float = 1.0) -> None:
        """Have a process notice something, after so many steps at most."""
        self.world.after(self.step * within * self.rng.random(), self._notice, process, action)

    def _notice(self, process: Process, action: Action) -> None:
        if process.is_paused and not process.is_over:
            self.tell(process, action)
        elif not process.is_over:
            process.carry_out(action)


class _Way:
    """One direction of a call."""

    def __init__(self, connections: Connections, call: ClientCall, source: Process, target: Process) -> None:
        self._connections = connections
        self._call = call
        self._source = source
        self._target = target
        self._link = connections.network.links.get((source.name, target.name))
        self._last_arrival = 0.0
        self._under_way: deque[Action] = deque()

    def send(self, arrive: Action) -> None:
        connections = self._connections
        self._under_way.append(arrive)
        arrival = connections.world.now + self._source.latency + connections.delay * connections.rng.random()
        self._last_arrival = max(arrival, self._last_arrival)
        connections.world.at(self._last_arrival, self._arrive)

    def _arrive(self) -> None:
        connections, link = self._connections, self._link
        if self._call.is_broken or self._target.is_over:
            connections.world.nothing_happened()
        elif link is not None and (link.is_cut or connections.rng.random() < link.drop / 10):
            self._call.break_off()
        elif self._target.is_paused or (link is not None and link.is_clogged):
            connections.world.after(connections.step * 0.2, self._arrive)
        else:
            self._target.carry_out(self._under_way.popleft())


class ClientCall:
    """A call as its client sees it (forwarding.Stream)."""

    def __init__(
        self, connections: Connections, source: Process, received: Callable[[bytes], None], ended: Ended
    ) -> None:
        self.source = source
        self.target: Server | None = None
        self.is_broken = False
        """Nothing arrives any more, in either direction."""
        self.server: ServerCall | None = None
        self.metadata: Sequence[tuple[str, str]] = ()
        self._connections = connections
        self._received = received
        self._ended = ended
        self._has_ended = False
        self._there: _Way | None = None
        self._back: _Way | None = None

    def reach(self, server: Server, path: str) -> None:
        self.target = server
        self._there = _Way(self._connections, self, self.source, server)
        self._back = _Way(self._connections, self, server, self.source)
        self.server = call = ServerCall(self, path, requires_leader=self._connections.rng.random() < 0.3)
        self._there.send(lambda: call.begin(server))

    def send(self, data: bytes) -> None:
        call = self.server
        if self._there is not None and call is not None and not self.is_broken:
            self._there.send(lambda: call.take(data))

    def close(self) -> None:
        """The client has no more to say."""
        call = self.server
        if self._there is not None and call is not None and not self.is_broken:
            self._there.send(call.take_end)

    def cancel(self) -> None:
        self._has_ended = True
        self.break_off()

    def respond(self, data: bytes, sent: Action | None) -> None:
        """By the server."""
        assert self._back is not None

        def arrive() -> None:
            if sent is not None and self.target is not None:
                self._connections.tell(self.target, sent, within=0.1)
            if not self._has_ended:
                self._received(data)

        self._back.send(arrive)

    def finish(self, code: StatusCode, details: str) -> None:
        """By the server, behind its responses."""
        assert self._back is not None
        self._back.send(lambda: self._finished(code, details))

    def _finished(self, code: StatusCode, details: str) -> None:
        self.is_broken = True
        self._connections.forget(self)
        self.end(code, details)

    def end(self, code: StatusCode, details: str) -> None:
        if not self._has_ended:
            self._has_ended = True
            self._ended(RpcError(code, details))

    def break_off(self) -> None:
        if self.is_broken:
            return
        self.is_broken = True
        self._connections.forget(self)
        self._connections.tell(self.source, lambda: self.end(StatusCode.UNAVAILABLE, "the connection is lost"), 3)
        if self.target is not None and self.server is not None:
            self._connections.tell(self.target, self.server.end, 3)


class ServerCall:
    """A call as the services see it (rpc.call.Call)."""

    is_member = False
    common_name = ""
    port = SHARED

    def __init__(self, client: ClientCall, path: str, requires_leader: bool) -> None:
        self.path = path
        self.request = SimpleNamespace(path=path, fields={b"hasleader": b"true"} if requires_leader else {})
        self.account = MEMBERS
        self.is_over = self.is_ending = False
        self.code = StatusCode.CANCELLED
        self._client = client
        self._receiver: Receiver | None = None
        self._callbacks: list[Action] = []

    # ---- from the client ---------------------------------------------------------------------------------------------

    def begin(self, server: Server) -> None:
        self.request.fields |= {name.encode(): value.encode() for name, value in self._client.metadata}
        try:
            self._receiver = server.begin(self.path, self)
        except RpcError as refusal:
            self.finish(refusal.code, str(refusal))

    def take(self, data: bytes) -> None:
        if self._receiver is not None and not self.is_over:
            self._receiver.received(data)

    def take_end(self) -> None:
        if self._receiver is not None and not self.is_over:
            self._receiver.closed()

    # ---- for the services --------------------------------------------------------------------------------------------

    def metadata(self, name: str) -> str:
        return self.request.fields.get(name.encode(), b"").decode()

    def is_active(self) -> bool:
        return not self.is_over

    def add_callback(self, callback: Action) -> bool:
        if not self.is_over:
            self._callbacks.append(callback)
        return not self.is_over

    def takes(self, size: int) -> bool:
        return False  # a response always takes a while

    def send(self, data: bytes, sent: Action | None = None) -> None:
        if not self.is_over:
            self._client.respond(data, sent)

    def respond(self, data: bytes) -> None:
        self.send(data)
        self.finish()

    def finish(self, code: StatusCode = StatusCode.OK, details: str = "", had_no_effect: bool = False) -> None:
        if not self.is_over:
            self.code = code
            self._client.finish(code, details)
            self.end()

    def cancel(self) -> None:
        self._client.break_off()

    def end(self) -> None:
        if not self.is_over:
            self.is_over = True
            for callback in self._callbacks:
                callback()

    def attempt(self, work: Action) -> None:
        work()

    def widen_window(self) -> None:
        """It has no window."""

    def hold(self, size: int) -> None: ...

    def release(self, size: int) -> None: ...
