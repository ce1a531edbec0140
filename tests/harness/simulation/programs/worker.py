"""What the programs do: they take locks and write under them, stand for election, and observe it."""

import asyncio
from collections.abc import Awaitable, Callable, Iterable, Sequence
from contextlib import aclosing, suppress
from functools import partial
from random import Random

from raftkv.client.access.access import Access
from raftkv.client.async_client import AsyncClient
from raftkv.client.coordination.holds.elections import AsyncElection
from raftkv.client.coordination.holds.holding import AsyncHolding
from raftkv.client.coordination.holds.locks import AsyncLock
from raftkv.client.discovery.cluster import Cluster
from raftkv.client.errors import Error, NotHeld
from raftkv.client.keys.transactions import Put
from raftkv.core.state.auth.auth import Auth
from tests.harness.simulation.programs.cache import use_cache
from tests.harness.simulation.programs.everyday_rules import EverydayRules
from tests.harness.simulation.programs.everyday_work import EverydayWork
from tests.harness.simulation.programs.process import Process
from tests.harness.simulation.programs.rules import ELECTIONS, FENCED, LOCKS, LONG_TTL_S, Rules
from tests.harness.simulation.programs.surroundings import present
from tests.harness.simulation.programs.users import token_header
from tests.harness.simulation.world import World

_TIMEOUT_S = 10.0
"""Of the client's calls."""
_SHORT_HOLD_S = 6.0
"""A holder whose lease ends within this time may be paused until it has ended."""

type Take = Callable[..., Awaitable[bool]]


class SimulatedClient(AsyncClient):
    """An `AsyncClient` without TLS and logins, which are not simulated."""

    def __init__(self, members: Iterable[str], metadata: Sequence[tuple[str, str]]) -> None:
        self._timeout = _TIMEOUT_S
        self._cluster = Cluster(members, _TIMEOUT_S, Access(metadata=metadata))
        self._driver = self._driver_type(self._cluster, False)
        self._queues = {}
        present().at_end.append(self._end_background)

    def _end_background(self) -> None:
        """Otherwise the garbage collector would end the coroutines, at some time of its own."""
        background = self._store.background
        while background._tasks:
            background.thread.context.run(background._discard, next(iter(background._tasks)))

    def __del__(self) -> None:
        """A simulated process that dies closes nothing."""


class Worker:
    """The program of one process."""

    def __init__(self, world: World, rules: Rules, rng: Random, members: Iterable[str], step: float, life: int) -> None:
        self.is_finishing = False
        """It takes each lock once more, and ends."""
        self.pause_process: Callable[[float], None] = lambda _: None
        """Stops the whole process for so many seconds."""
        self._world = world
        self._rules = rules
        self._rng = rng
        self._members = members
        self._step = step
        self._life = life
        self._values = 0
        self._observed = 0
        """How far the observer is (Rules.observed)."""
        self._has_ended = False

    @property
    def is_done(self) -> bool:
        return self._has_ended and self._rules.is_latest(ELECTIONS[0], self._observed)

    async def run(self, everyday_rules: EverydayRules, auth: Callable[[], Auth] | None, process: Process) -> None:
        """`auth` returns the committed users, in a run that has some."""
        self._process = process
        self._blocks_rng = self._world.random(f"blocks/{process.name}/{self._life}")
        while auth and not auth().enabled:
            await self._pause()
        self._client = SimulatedClient(self._members, token_header(auth()) if auth else ())
        everyday = EverydayWork(self._world, everyday_rules, self._rng, process, self._client, self._value)

        async def work() -> None:
            lockers = [self._work() for _ in range(self._rng.choice([1, 1, 2, 3]))]
            rng = self._world.random(f"cache/{process.name}/{self._life}")
            cache = use_cache(self._client, rng, self._step, self._value, lambda: self.is_finishing)
            await asyncio.gather(*lockers, cache, *[everyday.produce(lambda: self.is_finishing) for _ in range(2)])
            self._has_ended = True

        consumers = [everyday.consume(lambda: self.is_finishing) for _ in range(self._rng.choice([1, 2, 3]))]
        await asyncio.gather(work(), self._observe(ELECTIONS[0]), *consumers)

    async def _work(self) -> None:
        while not self.is_finishing:
            await self._pause()
            await self._use(self._rng.choice([*LOCKS, *ELECTIONS]), self._rng.choice([1, 2, 5]))
        for name in (*LOCKS, *ELECTIONS):
            while not await self._use(name, LONG_TTL_S):
                await self._pause()

    async def _use(self, name: bytes, ttl: int) -> bool:
        """Take a lock, or lead, and write. Whether all of that has succeeded."""
        holding: AsyncHolding
        if name in ELECTIONS:
            election = holding = self._client.election(name, ttl)
            take: Take = partial(election.campaign, self._value())
        else:
            lock = holding = self._client.lock(name, ttl)
            take = lock.acquire
        with self._rules.watching(self._process, name, holding):
            try:
                if self._blocks_rng.random() < 1 / 3:
                    await self._use_in_block(name, holding)
                    return True
                if not await self._attempt(take):
                    return False
                self._note(f"holds {name.decode()} by token {holding.token}")
                self._rules.acquired(name, holding.token)
                await self._write(name, holding)
                await holding.release()
            except Error as error:
                self._note(f"{name.decode()}: {type(error).__name__}: {error}")
                self._count("locks lost" if isinstance(error, NotHeld) else "failed calls")
                if holding.is_held():
                    with suppress(Error):
                        await holding.release()
                return False
        return True

    async def _use_in_block(self, name: bytes, holding: AsyncHolding) -> None:
        """Write with the client's plain calls, which only the `with` block makes conditional."""
        assert isinstance(holding, AsyncLock | AsyncElection)
        async with holding:
            if isinstance(holding, AsyncElection):
                await holding.campaign(self._value())
            token = holding.token
            self._note(f"holds {name.decode()} by token {token}, in a block")
            self._rules.acquired(name, token)
            if holding.remaining < _SHORT_HOLD_S and self._blocks_rng.random() < 0.6:
                self.pause_process(holding.remaining + 2 * self._blocks_rng.random())
            for _ in range(3):
                await self._pause()
                value = b"%d by %s" % (token, self._value())
                if self._blocks_rng.random() < 0.5:
                    await self._client.set(FENCED + name, value)
                else:
                    await self._client.transaction(then=Put(FENCED + name, value))
                self._count("plain writes in a block")

    async def _attempt(self, take: Take) -> bool:
        """Wait as long as it takes, or for some time, or until the task is cancelled."""
        way, seconds = self._rng.choice(["waits", "waits", "gives up", "is cancelled"]), self._rng.random() * 4
        if way == "is cancelled":
            taking = asyncio.ensure_future(take())
            await asyncio.wait([taking], timeout=seconds)
            taking.cancel()
            await asyncio.wait([taking])
            is_held = not taking.cancelled() and taking.result()
        else:
            is_held = await take(timeout=-1 if way == "waits" else seconds)
        self._count("locks taken" if is_held else f"a waiter {way}")
        return is_held

    async def _write(self, name: bytes, holding: AsyncHolding) -> None:
        for _ in range(self._rng.choice([0, 1, 3])):
            await self._pause()
            await holding.set(FENCED + name, b"%d by %s" % (holding.token, self._value()))
            self._count("writes under a lock")
            if isinstance(holding, AsyncElection):
                await holding.proclaim(self._value())

    async def _observe(self, name: bytes) -> None:
        while True:
            with suppress(Error):
                async with aclosing(self._client.election(name).observe()) as values:
                    async for value in values:
                        self._observed = self._rules.observed(name, self._observed, value)
                        self._count("leaders observed")
            await self._pause()

    async def _pause(self) -> None:
        await asyncio.sleep(self._step * 2 * self._rng.random())

    def _value(self) -> bytes:
        self._values += 1
        return b"%s.%d.%d" % (self._process.name.encode(), self._life, self._values)

    def _count(self, row: str) -> None:
        self._world.count("locks and elections", row)

    def _note(self, text: str) -> None:
        self._world.tell(self._process.name, text)
