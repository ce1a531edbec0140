"""Random failures in clusters of all sizes: messages are lost, repeated and reordered; members crash, stop and are cut
off.

After each round the cluster checks election safety, leader completeness, state machine safety and the leases. At the
end all logs must match, and all members must agree. To see the whole story of a failed run:

    python -m tests.modules.core.raft.test_random_cluster SIZE SEED

The simulator in tests/simulation also simulates disks and checks the histories of clients.
"""

import random
import sys
from collections.abc import Callable, Sequence
from dataclasses import dataclass, field
from functools import cache

import pytest

from raftkv.core.raft.messages import Message
from raftkv.core.raft.types import Config
from raftkv.core.replica.inputs import Applied, NotLeader, SeemsStopped, Served, Unknown
from tests.support.long_tests import LONG, slow_test, slow_variants
from tests.support.machines import digest_of
from tests.support.raft_cluster import Cluster
from tests.support.raft_member import Response

DURATION, CALM = 10.0, 8.0
"""Seconds."""
RUNS = [(size, seed) for size, seeds in {1: 1, 2: 2, 3: 3, 5: 1, 7: 0}.items() for seed in range(10 if LONG else seeds)]
"""(size, seed)"""
DRIFT = 0.02


@dataclass
class RandomRun:
    """One run. The size and the seed determine everything."""

    size: int
    seed: int
    make_cluster: Callable[..., Cluster] = Cluster
    responses: list[tuple[int, Response]] = field(default_factory=list)
    """(how many entries were committed when it was asked, the response)"""
    reads_without_lock: int = 0

    def __post_init__(self) -> None:
        self.rng = rng = random.Random(f"{self.size} {self.seed}")
        self.hints = random.Random(f"hints {self.size} {self.seed}")
        self.loss = rng.choice([0.0, 0.02, 0.2])
        self.duplication = rng.choice([0.0, 0.1])
        self.delay = rng.choice([0.001, 0.005, 0.05])
        self.stuck = rng.choice([0.0, 0.02])
        """The fraction of messages that arrive much later, perhaps in another term."""
        config = Config(
            lease_duration=rng.choice([0.0, 0.2, 0.4, 1.5]),
            clock_drift=DRIFT,
            max_append_bytes=rng.choice([1, 50, 1 << 20]),
            max_apply_bytes=rng.choice([1, 1 << 20]),
            max_appends_in_flight=rng.choice([1, 2, 5]),
        )
        rates = {i: rng.uniform(1 - DRIFT, 1 + DRIFT) for i in range(1, self.size + 1)}
        self.cluster = self.make_cluster(self.size, config=config, rates=rates, network=self.deliver, seed=self.seed)
        self.cluster.report_lost = rng.random() < 0.7

    def deliver(self, message: Message) -> Sequence[float]:
        rng = self.rng
        if rng.random() < self.loss:
            return ()
        delays = [rng.expovariate(1 / self.delay) for _ in range(2 if rng.random() < self.duplication else 1)]
        return [delay + (rng.uniform(0.0, 4.0) if rng.random() < self.stuck else 0.0) for delay in delays]

    def run(self) -> None:
        end = self.cluster.now + DURATION
        while self.cluster.now < end:
            self.cluster.run(self.rng.expovariate(1 / 0.04))
            self.next_step()
        self.end_failures()

    def give_hints(self) -> None:
        """Some followers take their leader for stopped, which is true or false."""
        for member in self.cluster.members.values():
            if member.is_up and self.hints.random() < 0.1:
                self.cluster.hand_in(member.id, SeemsStopped(member.raft.leader_id))

    def next_step(self) -> None:
        self.give_hints()
        rng, cluster = self.rng, self.cluster
        member = cluster.members[rng.randint(1, self.size)]
        dice = rng.random()
        if dice < 0.03:
            if member.is_up:
                cluster.crash(member.id)
            else:
                cluster.start(member.id)
        elif dice < 0.06 and member.is_up:
            if member.paused:
                cluster.resume(member.id)
            else:
                cluster.pause(member.id)
        elif dice < 0.07:
            cluster.isolate(*rng.sample(sorted(cluster.members), rng.randint(1, self.size)))
        elif dice < 0.08:
            cluster.cut.add((rng.randint(1, self.size), member.id))
        elif dice < 0.12:
            cluster.heal()
        elif dice < 0.2:
            for other in cluster.members.values():  # so that it does not take ages until most are up again
                if not other.is_up:
                    cluster.start(other.id)
                elif other.paused:
                    cluster.resume(other.id)
        else:
            self.send_requests()

    def send_requests(self) -> None:
        rng, cluster = self.rng, self.cluster
        for member in cluster.members.values():
            if not member.is_up:
                continue
            served = member.replica.read_without_lock([b"k"], lambda m=member: m.clock(cluster.now))  # type: ignore[misc]
            if served is not None:
                self.reads_without_lock += 1
                behind = member.machine.applied_index < len(cluster.committed)
                assert not behind, f"S{member.id} serves a stale read under its lease"
            if not member.paused and (member.leads or rng.random() < 0.1):
                asked = len(cluster.committed)
                writes = [f"SET k{rng.randint(0, 9)} {rng.random()}" for _ in range(rng.randint(1, 3))]
                self.responses.append((asked, cluster.write(member.id, *writes)))
                self.responses.append((asked, cluster.query(member.id, lambda machine: machine.applied_index)))

    def end_failures(self) -> None:
        """All failures end. Soon there is a leader, and all members agree."""
        cluster = self.cluster
        cluster.heal()
        self.loss = self.duplication = self.stuck = 0.0
        self.delay = min(self.delay, 0.005)
        for member in cluster.members.values():
            if not member.is_up:
                cluster.start(member.id)
            elif member.paused:
                cluster.resume(member.id)
        cluster.run(4.0)  # what is still under way arrives, and a leader without a majority notices
        leader = cluster.run_until_serving(within=CALM)
        cluster.run(1.0)
        last = cluster.write(leader.id, "SET the end")
        cluster.run(1.0)
        assert isinstance(last.outcome, Applied)
        cluster.check_logs()
        assert {digest_of(m.machine) for m in cluster.members.values()} == {digest_of(leader.machine)}
        assert {len(m.log_terms) for m in cluster.members.values()} == {len(cluster.committed)}
        for asked, response in self.responses:
            if isinstance(response.outcome, Served):
                assert response.outcome.value >= asked

    def outcomes(self) -> list[str]:
        return [type(response.outcome).__name__ for _, response in self.responses]


@cache
def finished_run(size: int, seed: int) -> RandomRun:
    run = RandomRun(size, seed)
    try:
        run.run()
    except Exception as error:
        raise AssertionError(
            f"replay: python -m tests.modules.core.raft.test_random_cluster {size} {seed}\n{error}"
        ) from error
    return run


@pytest.mark.parametrize(("size", "seed"), RUNS)
@slow_variants
def test_committed_writes_survive_random_failures(size: int, seed: int) -> None:
    finished_run(size, seed)


@slow_test
def test_runs_contain_enough_failures() -> None:
    """So that passing the runs above means something."""
    runs = [finished_run(size, seed) for size, seed in RUNS if size in (3, 5)]

    outcomes = [outcome for run in runs for outcome in run.outcomes()]
    assert {Applied.__name__, Served.__name__, NotLeader.__name__, Unknown.__name__} <= set(outcomes)
    assert sum(len(run.cluster.leaders) for run in runs) >= 2 * len(runs), "changes of leader"
    assert sum(m.starts - 1 for run in runs for m in run.cluster.members.values()) >= 2 * len(runs), "crashes"
    assert sum(run.reads_without_lock for run in runs) >= 10 * len(runs)


@slow_test
def test_same_seed_gives_the_same_run() -> None:
    first, second = finished_run(3, 1), RandomRun(3, 1)
    second.run()

    assert first.cluster.story == second.cluster.story


if __name__ == "__main__":
    replayed = RandomRun(int(sys.argv[1]), int(sys.argv[2]))
    try:
        replayed.run()
    finally:
        print("\n".join(replayed.cluster.story))
        print(replayed.outcomes())
