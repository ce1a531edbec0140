"""What the simulated clients of etcd's API share. Each checks at once what it is told, by comparing it with the
committed entries (committed.py)."""

from collections.abc import Callable, Sequence
from typing import Any

from raftkv.common.rpc import StatusCode
from raftkv.common.rpc.errors import RpcError
from tests.harness.simulation.etcd.committed import CommittedChanges
from tests.harness.simulation.etcd.connections import Action, Connections

DEFINITE = {
    *(StatusCode.INVALID_ARGUMENT, StatusCode.NOT_FOUND, StatusCode.OUT_OF_RANGE),
    *(StatusCode.RESOURCE_EXHAUSTED, StatusCode.FAILED_PRECONDITION),
}
"""Errors after which nothing has changed."""
KEYS = tuple(b"e%d" % number for number in range(1, 5))
ALL_KEYS = b"e", b"f"
KV = "/etcdserverpb.KV/"


class Client:
    """A process that never ends."""

    latency = 0.0
    is_over = False

    def __init__(
        self, name: str, connections: Connections, committed: CommittedChanges, members: Callable[[], Sequence[str]]
    ) -> None:
        """`members` gives those that are in the cluster."""
        self.name = name
        self.is_paused = False
        """It does not read."""
        self.is_finishing = False
        """It begins nothing new."""
        self.trusts_clocks = True
        self._connections = connections
        self._committed = committed
        self._members = members
        self._finishes_at = 0.0
        self._world = connections.world
        self._step = connections.step
        self._rng = connections.world.random(f"etcd/{name}")
        self.after(1, self.go_on)

    def carry_out(self, action: Action) -> None:
        action()

    def after(self, steps: float, action: Callable[..., None], *arguments: Any) -> None:
        self._world.after(self._step * steps * (0.5 + self._rng.random()), action, *arguments)

    def go_on(self) -> None: ...

    @property
    def is_done(self) -> bool:
        """After `finish`."""
        return True

    def finish(self) -> None:
        self.is_finishing = True
        self.is_paused = False
        self._finishes_at = self._world.now

    def count(self, row: str) -> None:
        self._world.count("etcd's API", row)

    def tell(self, text: str) -> None:
        self._world.tell(self.name, text)

    def ask(self, path: str, request: Any, response_type: Any, done: Callable[[Any], None], steps: float = 10) -> None:
        """Call a member. `done` gets the response or a status; None: the outcome is unknown."""
        member = self._rng.choice(self._members())
        if self._world.is_traced:
            self.tell(f"asks {member}: {path.rpartition('/')[2]} {on_one_line(request)}")
        responses: list[bytes] = []
        is_open = True

        def end(outcome: Any) -> None:
            nonlocal is_open
            if is_open:
                is_open = False
                if self._world.is_traced:
                    self.tell(f"is served by {member}: {on_one_line(outcome)}")
                done(outcome)

        def ended(status: RpcError) -> None:
            if responses:
                end(response_type.FromString(responses[0]))
            else:
                end(status.code if status.code in DEFINITE else None)

        def give_up() -> None:
            if is_open:
                call.cancel()
                end(None)
            else:
                self._world.nothing_happened()

        call = self._connections.connect(self, member, path, responses.append, ended)
        call.send(request.SerializeToString())
        self.after(steps, give_up)


def on_one_line(message: object) -> str:
    return " ".join(str(message).split()) or "{}"
