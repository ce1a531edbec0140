"""An operator cancels, retries or releases a message that a consumer holds."""

import pytest
from kombu import Queue

from raftkv.tools.shell.commands.interventions import cancel_by_force, release
from raftkv.tools.shell.commands.queues import queues, retry
from tests.modules.contrib.celery.conftest import jobs
from tests.support.long_tests import slow_test
from tests.support.processes import wait_until


@pytest.mark.parametrize("size", [10, 1 << 20])
@pytest.mark.parametrize("acknowledged", ["before the retry", "after the retry"])
def test_cancelled_task_reaches_the_same_consumer_again(app, connection, client, prefix, size, acknowledged):
    name, queue = f"{prefix}queues/celery".encode(), Queue("celery")(connection)
    result = app.tasks["echo"].delay("x" * size)
    first = queue.get()
    [hold] = queues(client, name)[0].holds
    assert (hold.task, hold.task_id) == ("echo", result.id)
    assert cancel_by_force(client, name, hold.id)
    if acknowledged == "before the retry":
        first.ack()
        assert queue.get() is None  # it waits for the acknowledgement
    assert retry(client, name, hold.id) == 1
    second = queue.get()
    assert second.body == first.body
    if acknowledged == "after the retry":
        first.ack()
        assert queue.get() is None
    assert jobs(client, prefix).stats().running == 1
    assert bool(client.keys(f"{prefix}pieces/")) == (size > 10)
    second.ack()
    wait_until(lambda: not client.keys(name) + client.keys(f"{prefix}pieces/"), "the job and its pieces are deleted")


@slow_test
def test_consumer_leaves_a_released_job_to_the_others(app, connection, client, prefix):
    name, queue = f"{prefix}queues/celery".encode(), Queue("celery")(connection)
    app.tasks["echo"].delay(1)
    first = queue.get()
    [hold] = queues(client, name)[0].holds
    assert release(client, name, hold.id, int(hold.lease, 16), hold.token)
    assert queue.get() is None
    with connection.clone() as other:
        assert wait_until(Queue("celery")(other).get, "another consumer gets the job").body == first.body
