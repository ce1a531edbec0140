"""Requests backups during the run.

Now and then a member is asked for a snapshot that is at least as new as its applied index, as a backup does
(raftkv/server/api/native/backup.py). The snapshot must hold the state that all members had after its last entry.
"""

from collections.abc import Mapping
from functools import partial

from raftkv.core.replica.inputs import SnapshotRequest
from raftkv.core.state.machine import StateMachine
from raftkv.core.state.snapshot_format import decode
from raftkv.core.storage.interface import SnapshotReader, StorageError
from tests.harness.simulation.checks import Checks
from tests.harness.simulation.member import Member
from tests.harness.simulation.plan import Plan
from tests.harness.simulation.world import Violation, World


class Backups:
    def __init__(self, world: World, members: Mapping[int, Member], checks: Checks, plan: Plan) -> None:
        self._world = world
        self._members = members
        self._checks = checks
        self._rng = world.random("backups")
        self._pace = plan.step * self._rng.choice([1.0, 3.0, 10.0])
        self._is_over = plan.snapshots is None or self._rng.random() < 0.5

    def begin(self) -> None:
        """Begin to request backups."""
        self._world.after(2 * self._pace * self._rng.random(), self._ask)

    def end(self) -> None:
        """Request no more backups."""
        self._is_over = True

    def _ask(self) -> None:
        if self._is_over:
            return
        member = self._rng.choice(list(self._members.values()))
        if member.is_up and member.replica is not None and member.replica.machine.applied_index:
            wanted = member.replica.machine.applied_index
            member.bring(SnapshotRequest(wanted, partial(self._take, member, wanted)))
        self.begin()

    def _take(self, member: Member, wanted: int, response: SnapshotReader | str) -> None:
        if isinstance(response, str):
            self._world.count("storage", "backups that failed")
            return
        excuse = member.disk.has_failed  # what is read here is no reason for the member to give up
        machine = StateMachine()
        try:
            meta, state = decode(response)
        except StorageError as error:
            if not (member.disk.has_failed or member.disk.is_damaged):
                raise Violation(f"{member.name} gives a backup that can't be read: {error}") from None
            member.disk.has_failed = excuse
            self._world.count("storage", "backups that failed")
            return
        finally:
            response.close()
        if meta.last.index < wanted:
            raise Violation(f"{member.name} gives a backup up to entry {meta.last.index}, wanted were {wanted}")
        machine.restore(state)
        self._checks.compare(member.id, machine)
        self._world.count("storage", "backups")
