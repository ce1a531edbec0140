"""The programs share a cache, and keep changing its quota. Its keys have no ttl, so only evictions delete them."""

import asyncio
from collections.abc import Callable
from random import Random

from raftkv import AsyncClient, Error, Put
from raftkv.core.raft.types import Entry
from raftkv.core.state.record import KEY_OVERHEAD_BYTES
from tests.harness.simulation.etcd.committed import CommittedChanges, State
from tests.harness.simulation.world import Violation, World

CACHE = b"cache/"


async def use_cache(
    client: AsyncClient, rng: Random, step: float, new_value: Callable[[], bytes], is_finishing: Callable[[], bool]
) -> None:
    changes_quota = True
    while not is_finishing():
        keys = [CACHE + b"%d" % number for number in rng.sample(range(8), 2)]
        value = new_value().ljust(rng.randrange(150, 450))
        try:
            if changes_quota:
                await client.set_quota(CACHE, rng.choice([None, 1024, 1024, 1500, 2000]), evict=rng.random() < 0.8)
            elif rng.random() < 0.3:
                await client.transaction(then=[Put(key, value) for key in keys])
            else:
                await client.set(keys[0], value)
        except Error as error:
            if error.code == "PERMISSION_DENIED":
                raise Violation(f"a program may write the cache, and is refused: {error}") from None
        changes_quota = rng.random() < 0.1
        await asyncio.sleep(step * 2 * rng.random())


class CacheRules:
    def __init__(self, world: World, committed: CommittedChanges) -> None:
        self._world, self._committed = world, committed
        committed.at_change.append(self._check_change)
        committed.at_entry.append(self._check_size)

    def _check_change(self) -> None:
        before, after = map(_sizes, self._committed.states[-2:])
        quota, size = self._committed.quotas.of(CACHE), sum(after.values())
        if quota and not quota.evicts and size > max(quota.max_bytes, sum(before.values())):
            raise Violation(f"the cache grows to {size} bytes, above its quota of {quota.max_bytes}")
        if gone := [key for key in before if key not in after]:
            max_bytes = self._committed.evicting.pop(CACHE, None)
            if max_bytes is None or size + before[gone[-1]] <= max_bytes:
                raise Violation(f"{gone} are evicted without need")
            if gone != [*before][: len(gone)]:
                raise Violation(f"{gone} are evicted, and the order of the writes is {[*before]}")
            self._world.count("jobs and times to live", "keys evicted", len(gone))

    def _check_size(self, entry: Entry) -> None:
        quota, size = self._committed.quotas.of(CACHE), sum(_sizes(self._committed.states[-1]).values())
        if quota and (size != quota.size or (quota.evicts and size > quota.max_bytes)):
            raise Violation(f"after entry {entry.index} the cache has {size} bytes; {quota.size} of {quota.max_bytes}")


def _sizes(state: State) -> dict[bytes, int]:
    """Of the cache's keys, the oldest first."""
    keys = sorted((record.mod_revision, key) for key, record in state.items() if key.startswith(CACHE))
    return {key: len(key) + len(state[key].value) + KEY_OVERHEAD_BYTES for _, key in keys}
