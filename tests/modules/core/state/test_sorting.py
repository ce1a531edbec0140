"""New keys are sorted in small steps, so that no request waits long."""

import pytest

from raftkv.common.protocol.operations import Code, Operation
from raftkv.common.protocol.requests import RequestKind, request_operation
from raftkv.core.state.sorting import PIECE, Sorter
from raftkv.wire.etcd import rpc_pb2 as rpc
from tests.support.request_machine import Machine

MANY = 30_000


class Node:
    """A state machine with many keys that nobody has sorted, and its Sorter."""

    def __init__(self, many=MANY):
        self.machine = Machine()
        for n in range(3):
            self.machine.write(b"%d" % n)
        self.machine.index.changed = [b"%d" % (n % 3) for n in range(many)]
        self.pieces = []
        self.sorter = Sorter(self.machine, self.read)

    def read(self, work):
        before = len(self.machine.index.changed)
        result = work(self.machine)
        self.pieces.append(before - len(self.machine.index.changed))
        return result

    def is_needed(self, start=b"0", end=b"2"):
        return self.sorter.is_needed_by(self.machine, start, end)


def test_wide_read_waits_until_the_keys_are_sorted():
    node = Node()
    ran = []
    assert node.is_needed()
    node.sorter.run_when_sorted(lambda: ran.append(node.is_needed()))
    assert node.sorter.has_waiting
    node.sorter.tick()
    assert ran == [False]
    assert node.pieces == [PIECE] * (MANY // PIECE)
    assert not node.sorter.has_waiting


def test_read_of_few_changed_keys_does_not_wait():
    assert not Node().is_needed(b"5", b"6")


@pytest.mark.parametrize("many", [110_000, 220_000])
def test_all_keys_are_sorted_without_the_lock_after_a_start(many):
    node = Node(many)
    assert node.is_needed(b"5", b"6"), "or each read would search all changed keys with the lock held"
    node.sorter.run_when_sorted(lambda: None)
    node.sorter.tick()
    assert node.pieces == [0, many, 0], "the copy, the replacement, and what has changed in between"
    assert list(node.machine.index.keys(b"", None)) == [b"0", b"1", b"2"]


def test_keys_that_change_while_all_are_copied_and_a_snapshot_is_saved_end_up_sorted(monkeypatch):
    node = Node(110_000)
    machine, copy_parts = node.machine, node.machine.copy_parts
    for n in range(600):
        machine.write(b"old/%d" % n)
    machine.freeze()
    machine.run(Operation(Code.DELETE, b"old/599"))

    def copy_between_writes():
        for n, part in enumerate(copy_parts()):
            machine.run(Operation(Code.DELETE, b"old/%d" % n), Operation(Code.SET, b"new/%d" % n))
            yield part

    monkeypatch.setattr(machine, "copy_parts", copy_between_writes)
    node.sorter.run_when_sorted(lambda: None)
    node.sorter.tick()
    assert machine.find(b"new/0")
    assert list(machine.index.keys(b"", None)) == sorted(machine.all_keys())


def test_sorting_ends_when_the_node_stops():
    node = Node(110_000)
    sorter = Sorter(node.machine, lambda read: None)
    sorter.run_when_sorted(lambda: None)
    sorter.tick()
    assert not sorter.has_waiting


def test_reader_is_served_while_clients_create_keys_faster_than_a_step_sorts():
    node = Node()
    read, created = node.read, iter(range(100 * PIECE))

    def read_after_writes(work):
        node.machine.index.changed += [b"%d" % (next(created) % 3) for _ in range(PIECE)]
        return read(work)

    sorter = Sorter(node.machine, read_after_writes)
    sorter.run_when_sorted(lambda: None)
    sorter.tick()
    assert not sorter.has_waiting


def test_only_an_idle_node_sorts_without_a_reader():
    node = Node()
    del node.machine.index.changed[PIECE:]
    node.sorter.tick()
    assert node.pieces == []  # there have been writes since the last look
    node.sorter.tick()
    assert node.pieces == [PIECE]


def test_busy_node_sorts_if_a_write_has_searched_a_range():
    """Each lock needs such a write, and would search all changed keys again."""
    node = Node(10 * PIECE)
    node.sorter.tick()
    assert node.pieces == []
    node.machine.run(request_operation(RequestKind.DELETE_RANGE, rpc.DeleteRangeRequest(key=b"1", range_end=b"2")))
    node.sorter.tick()
    assert node.pieces != []


def test_busy_node_does_not_remember_more_changes_than_it_has_keys():
    node = Node()
    node.sorter.tick()
    assert node.pieces != []


def test_only_the_first_write_after_a_start_searches_all_keys(monkeypatch):
    monkeypatch.setattr("raftkv.core.state.sorting._SHARE_S", 0.0)
    node = Node(110_000)
    node.machine.run(request_operation(RequestKind.DELETE_RANGE, rpc.DeleteRangeRequest(key=b"5", range_end=b"6")))
    node.sorter.tick()
    assert node.machine.index.changed == []


def test_other_threads_run_after_each_step(monkeypatch):
    node = Node(3 * PIECE)
    monkeypatch.setattr("raftkv.core.state.sorting.let_others_run", lambda: node.pieces.append("pause"))
    node.sorter.hurry()
    node.sorter.tick()
    assert node.pieces == [PIECE, "pause"] * 3
