"""Unpickled clients, as the tasks of a process pool get them, reuse threads and connections but stay independent."""

import pickle
import sys
from functools import partial
from uuid import uuid4

import pytest

from raftkv import Client, NotApplied
from raftkv.client import copies
from tests.client.real_nodes import addresses, client, nodes  # noqa: F401

# ruff: noqa: F811


@pytest.fixture
def new_copy(client, monkeypatch):
    monkeypatch.setattr(copies, "_idle", {})
    monkeypatch.setattr(copies, "_IDLE_S", 600.0)
    yield partial(pickle.loads, pickle.dumps(client))
    for owner in [*copies._idle]:
        owner.close()


@pytest.fixture
def name():
    return uuid4().hex


def run_task(client, name):
    with client.lock(name):
        client.queue(name + "-queue").put("job")


def test_tasks_do_not_pile_up_threads(new_copy, name):
    before = len(sys._current_frames())
    for _ in range(50):
        run_task(new_copy(), name)
    assert len(sys._current_frames()) < before + 20


def test_close_affects_neither_an_earlier_nor_a_later_copy(new_copy, name):
    run_task(kept := new_copy(), name)
    run_task(new_copy(), name)
    with new_copy() as closed:
        closed.lock(name, 600).acquire()
    with pytest.raises(NotApplied, match="closed"):
        closed.get(name)
    del closed
    run_task(new_copy(), name)
    with kept:
        run_task(kept, name)


def test_close_does_not_affect_what_an_earlier_task_has_kept(new_copy, name):
    queue = new_copy().queue(name)
    queue.put("first")
    new_copy().close()
    queue.put("second")
    assert queue.count() == 2
    del queue


def test_close_does_not_release_what_an_earlier_task_holds(client, new_copy, name):
    copy = new_copy()
    copy.lock(name, 600).acquire()
    owner = copy._store.client
    del copy
    new_copy().close()
    assert client.keys(name)
    owner.close()


def test_copy_with_other_arguments_keeps_them(addresses, new_copy, name):
    run_task(new_copy(), name)
    with pickle.loads(pickle.dumps(Client(addresses, timeout=7))) as other:
        assert other.__getstate__()[1] == 7
