"""Real clients in one simulated process. Only their clock, their threads and their streams are replaced."""

from contextlib import contextmanager
from functools import partial

from raftkv import Client, Error
from raftkv.client.access import access
from raftkv.client.arguments import TTL_S
from raftkv.client.coordination.holds.leases import KeptLease
from raftkv.client.pipeline import blocking
from raftkv.client.pipeline.calls import PendingCall
from raftkv.client.runtime import clock
from raftkv.client.runtime.tasks import sleep
from raftkv.client.watches.hub import RemoteWatcher, hub_of
from raftkv.common.protocol.operations import Code
from tests.harness.simulation.programs.process import MachineClock
from tests.harness.simulation.programs.surroundings import client_surroundings, inside
from tests.harness.simulation.world import World, replaced
from tests.modules.client.failover.network import ModelStream, Network


class Process:
    def __init__(self, route, seed):
        self.world = World(seed)
        self.after = self.world.after
        self.clock = MachineClock(self.world, rate=1.0, start=1000.0)
        self.rng = self.world.random("process")
        self.network = Network(self.world, route)
        self.members = self.network.members
        self.clients = []
        self.failures = []

    def run(self, seconds):
        self.world.run(self.world.now + seconds)

    def add_client(self):
        self.clients.append(client := WorkingClient(self, b"key-%d" % len(self.clients)))
        return client

    def start_clients(self, count):
        """Each client holds a lease, as for a lock. Every third does nothing else, so only a renewal reveals a fault to
        it. The others also write a key and watch it."""
        for number in range(count):
            client = self.add_client()
            client.start(client.hold_lease())
            if number % 3 != 2:
                client.start(client.keep_writing())
                client.start(client.watch())
            self.run(self.rng.uniform(0.0, 0.5))
        self.run(4.0 + 8 * self.network.round_trip_s + self.rng.uniform(0.0, 2.0))

    def longest_watch_delay_s(self):
        return max(client.longest_watch_delay_s() for client in self.clients if client.id)


class WorkingClient(RemoteWatcher):
    """A blocking client with the default timeout. Its coroutines run on its background thread."""

    def __init__(self, process, key):
        super().__init__(key, b"", next_revision=1)
        self.client = Client(process.network.addresses, profile=False, transport="builtin")
        self.value = b""
        self.write_times = []
        """How long each successful write took."""
        self._process = process
        self._acknowledged_at = {}
        self._received_at = {}
        """Revision -> when the watch delivered it."""

    def start(self, coroutine):
        async def run():
            try:
                await coroutine
            except Exception as error:
                self.fail(repr(error))

        self.client._store.spawn_in_background(run())

    async def hold_lease(self):
        await self.write()
        KeptLease(self.client._renewer, TTL_S, partial(self.fail, "the lease is lost")).begin(1, TTL_S, clock.now())

    async def write(self, code=Code.SET):
        process = self._process
        began = process.world.now
        deadline = process.clock.monotonic() + self.client._timeout
        try:
            await self.client._driver.finish(PendingCall(code, self.key, self.value, b"", deadline))
        except Error as error:
            self.fail(error)
        else:
            self.write_times.append(process.world.now - began)
            if self.id:
                self._acknowledged_at[process.members.changes[self.key][-1]] = process.world.now

    async def keep_writing(self, pause_s=0.5):
        while True:
            await self.write()
            await sleep(self._process.rng.uniform(0.5, 1.5) * pause_s)

    async def watch(self):
        hub_of(self.client._store).add(self)

    def take(self, events):
        for event in events:
            assert event.kv.mod_revision == self._process.members.changes[self.key][len(self._received_at)]
            self._received_at[event.kv.mod_revision] = self._process.world.now

    def fail(self, error):
        self._process.failures.append(f"{self.key.decode()} at {self._process.world.now:.1f} s: {error}")

    def longest_watch_delay_s(self):
        """The longest time from a write's response to its event, or until now if the event is missing."""
        now = self._process.world.now
        delays = [self._received_at.get(revision, now) - at for revision, at in self._acknowledged_at.items()]
        return max(delays)


@contextmanager
def simulated_process(route, seed=0):
    process = Process(route, seed)
    changes = [(access, "Stream", partial(ModelStream, process.network)), (blocking, "_SERVED_AT", {})]
    with client_surroundings(process.world), replaced(changes), inside(process):
        try:
            yield process
        finally:
            for each in process.clients:
                each.client._cluster.close()
            process.run(0.1)
