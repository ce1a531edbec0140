"""The thread that runs a client's coroutines."""

import gc

from raftkv.client.internal import run_on_store
from raftkv.client.runtime.tasks import Signal
from tests.harness.ageing.probe import collect_cycles


async def cancel_two_tasks(store):
    """The thread has left the first one behind when the second has ended."""
    for _ in range(2):
        task = store.spawn_in_background(Signal().wait())
        task.cancel()
        await task.ended.wait()


def test_cancelled_task_leaves_no_reference_cycle(client):
    run_on_store(client, cancel_two_tasks)
    gc.disable()
    try:
        collect_cycles()
        run_on_store(client, cancel_two_tasks)
        assert not [kind for kind in collect_cycles() if "CancelledError" in kind]
    finally:
        gc.enable()
