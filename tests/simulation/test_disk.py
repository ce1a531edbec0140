"""The simulated disk: what survives a crash, what fails, and what can be damaged."""

import errno
import random
from collections.abc import Callable

import pytest

from raftkv.core.raft.types import Entry, EntryKind, HardState
from raftkv.core.storage import Storage
from raftkv.core.storage.interface import StorageError
from tests.harness.simulation.disk import Boundary, Crashed, SimulatedDisk
from tests.support.long_tests import slow_test

A, B = b"a" * 2000, b"b" * 2000


class Machine:
    """A disk, and a process that may be told where to crash."""

    def __init__(self, seed: int = 1) -> None:
        self.crossed: list[Boundary] = []
        self.spent = 0.0
        self.crash_at: Callable[[Boundary], bool] = lambda boundary: False
        self.in_the_middle = False
        self.disk = SimulatedDisk(random.Random(seed), self._cross, self._spend)

    def _cross(self, boundary: Boundary, path: str) -> None:
        self.crossed.append(boundary)
        if self.crash_at(boundary):
            raise Crashed(boundary, power_lost=False, in_the_middle=self.in_the_middle)

    def _spend(self, seconds: float) -> None:
        self.spent += seconds

    def storage(self) -> Storage:
        return Storage("/data", member_id=1, members={1: "n1"}, disk=self.disk, incarnation=bytes(16))


def file_with(machine: Machine, data: bytes) -> None:
    """Make a durable file."""
    file = machine.disk.create("/file")
    file.write(0, data)
    file.sync()
    machine.disk.sync_directory("/")


def after_power_loss(seed: int, change: Callable[[Machine], None]) -> bytes:
    machine = Machine(seed)
    file_with(machine, A)
    change(machine)
    machine.disk.lose_power(random.Random(seed))
    return machine.disk.content("/file")


def test_synced_data_survives_a_power_loss() -> None:
    for seed in range(20):
        assert after_power_loss(seed, lambda machine: None) == A


def test_a_power_loss_keeps_any_of_the_unsynced_sectors() -> None:
    def overwrite(machine: Machine) -> None:
        machine.disk.open("/file", writable=True).write(0, B)

    outcomes = {after_power_loss(seed, overwrite) for seed in range(200)}
    assert len(outcomes) == 2**4  # 2000 bytes are four sectors, each old or new
    for outcome in outcomes:
        sectors = [outcome[start : start + 512] for start in range(0, 2000, 512)]
        assert all(set(sector) in ({ord("a")}, {ord("b")}) for sector in sectors)


def test_the_page_cache_survives_a_crash_of_the_process_but_not_a_power_loss() -> None:
    machine = Machine()
    file_with(machine, A)
    machine.disk.open("/file", writable=True).write(0, B)
    machine.disk.crash_process()
    assert machine.disk.content("/file") == B
    machine.disk.lose_power()
    assert machine.disk.content("/file") == A


def test_a_new_name_can_be_lost_though_its_content_was_synced() -> None:
    found = set()
    for seed in range(20):
        machine = Machine(seed)
        machine.disk.create("/new").sync()
        machine.disk.lose_power(random.Random(seed))
        found.add("new" in machine.disk.names("/"))
    assert found == {True, False}


def test_a_rename_can_be_lost() -> None:
    found = set()
    for seed in range(20):
        machine = Machine(seed)
        file_with(machine, A)
        machine.disk.replace("/file", "/other")
        machine.disk.lose_power(random.Random(seed))
        found.add(tuple(sorted(machine.disk.names("/"))))
    assert found == {("file",), ("other",)}


def test_a_crash_in_the_middle_of_a_write_leaves_whole_sectors_of_it() -> None:
    lengths = set()
    for seed in range(20):
        machine = Machine(seed)
        file = machine.disk.create("/file")
        machine.crash_at, machine.in_the_middle = lambda boundary: boundary is Boundary.WRITE, True
        with pytest.raises(Crashed):
            file.write(0, B)
        content = machine.disk.content("/file")
        assert content == B[: len(content)]
        lengths.add(len(content))
    assert lengths == {0, 512, 1024, 1536}


def test_each_change_passes_a_boundary_first() -> None:
    machine = Machine()
    machine.storage().close()
    assert set(machine.crossed) == {
        Boundary.CREATE,
        Boundary.WRITE,
        Boundary.SYNC,
        Boundary.RENAME,
        Boundary.SYNC_DIRECTORY,
    }
    machine.crash_at = lambda boundary: boundary is Boundary.RENAME
    file_with(machine, A)
    with pytest.raises(Crashed):
        machine.disk.replace("/file", "/other")
    assert "file" in machine.disk.names("/")


@pytest.mark.parametrize("operation", ["write", "sync", "read"])
def test_a_disk_error_happens_once(operation: str) -> None:
    machine = Machine()
    file_with(machine, A)
    file = machine.disk.open("/file", writable=True)
    machine.disk.fail_next(operation)
    steps: dict[str, Callable[[], object]] = {
        "write": lambda: file.write(0, B),
        "sync": file.sync,
        "read": lambda: file.read(0, 1),
    }
    with pytest.raises(OSError, match=r"\[Errno 5\]"):
        steps[operation]()
    assert machine.disk.has_failed
    steps[operation]()


def test_the_sync_after_a_failed_one_succeeds_though_data_is_lost() -> None:
    machine = Machine()
    file_with(machine, A)
    file = machine.disk.open("/file", writable=True)
    file.write(0, B)
    machine.disk.fail_next("sync")
    with pytest.raises(OSError, match=r"\[Errno 5\]"):
        file.sync()
    file.sync()
    assert machine.disk.content("/file") == B
    machine.disk.lose_power()
    assert machine.disk.content("/file") != B


def test_a_full_disk_takes_what_fits_until_space_is_freed() -> None:
    machine = Machine()
    machine.storage().close()
    file = machine.disk.create("/data/file")
    machine.disk.fill_up(600)
    with pytest.raises(OSError, match="No space left") as error:
        file.write(0, A)
    assert error.value.errno == errno.ENOSPC
    assert file.size() == 512
    machine.disk.free_space()
    file.write(0, A)
    assert file.size() == len(A)


def test_a_sync_stalls_once() -> None:
    machine = Machine()
    file = machine.disk.create("/file")
    machine.disk.stall_next_sync(3.0)
    file.sync()
    assert machine.spent == 3.0
    file.sync()
    assert machine.spent == 3.0


@slow_test
def test_a_start_notices_each_flipped_bit_until_the_data_is_restored() -> None:
    machine = Machine()
    storage = machine.storage()
    for index in range(1, 6):
        storage.persist(HardState(term=1), [Entry(index, 1, EntryKind.TEXT, b"SET k %d" % index)], index - 1)
    storage.close()
    for _ in range(200):
        assert machine.disk.flip_a_bit()
        assert machine.disk.is_damaged
        with pytest.raises(StorageError):
            machine.storage()
        machine.disk.crash_process()
        machine.disk.restore()
        assert not machine.disk.is_damaged
    assert machine.storage().last_index() == 5
