"""etcd's API in a run of the simulator: its services at all members, and its clients."""

from collections.abc import Mapping

from tests.harness.linearizability.history import Operation, Recorder
from tests.harness.simulation.checks import Checks
from tests.harness.simulation.etcd.clients import Client
from tests.harness.simulation.etcd.committed import CommittedChanges
from tests.harness.simulation.etcd.connections import Connections
from tests.harness.simulation.etcd.holder import Holder
from tests.harness.simulation.etcd.service import serve_etcd
from tests.harness.simulation.etcd.watcher import Watcher
from tests.harness.simulation.etcd.writer import Writer
from tests.harness.simulation.member import Member
from tests.harness.simulation.network import Network
from tests.harness.simulation.plan import Plan
from tests.harness.simulation.world import World


class Traffic:
    def __init__(
        self, world: World, network: Network, members: Mapping[int, Member], checks: Checks, plan: Plan
    ) -> None:
        rng = world.random("etcd")
        connections = Connections(world, network, plan)
        checks.committed_changes = committed = CommittedChanges(world)
        serve_etcd(connections, members, plan, rng.choice([8, 50, 1000]))

        def names() -> list[str]:
            return [f"n{member}" for member in sorted(checks.configuration.members)]

        kinds = [Writer] * rng.choice([1, 2, 3]) + [Watcher] * rng.choice([1, 2, 4]) + [Holder] * rng.choice([1, 2])
        self._clients: list[Client] = [
            kind(f"e{number}", connections, committed, names) for number, kind in enumerate(kinds, start=1)
        ]
        self._recorder = Recorder(clock=lambda: world.now)
        for client in self._clients:
            client.trusts_clocks = not plan.drift_violated
            if isinstance(client, Writer):
                client.history = self._recorder

    def finish(self) -> None:
        """Begin nothing new."""
        for client in self._clients:
            client.finish()

    def history(self) -> list[Operation]:
        """What all writers have asked for and been told, at the end of the run."""
        for client in self._clients:
            if isinstance(client, Writer):
                client.settle()
        return self._recorder.history()

    @property
    def waiting(self) -> list[str]:
        """The clients that are not done, after `finish`."""
        return [client.name for client in self._clients if not client.is_done]
