"""An operator cancels, discards, retries or releases a message."""

import pytest
from kombu import Queue

from raftkv import Client, NotApplied
from raftkv.client.coordination.queues.cancellation import cancel_all
from raftkv.client.coordination.queues.celery_pieces import delete_pieces, large_messages
from raftkv.client.internal import run_on_store
from raftkv.common.protocol.queue_keys import FAILED, JOBS
from raftkv.testing import RaftCluster
from raftkv.tools.shell.commands.clients import clients
from raftkv.tools.shell.commands.interventions import cancel_by_force, release
from raftkv.tools.shell.commands.queues import cancel, discard, queues, retry
from tests.modules.contrib.celery.conftest import jobs
from tests.modules.contrib.programs.gates import Gate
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


def send_large(app, client, name):
    """Return the id of a new job whose message is stored in pieces."""
    before = set(client.keys(name + JOBS))
    app.tasks["echo"].delay("x" * (1 << 20))
    [key] = set(client.keys(name + JOBS)) - before
    return key.removeprefix(name + JOBS)


def ids_with_pieces(client, prefix):
    return {key.split(b"/")[-2] for key in client.keys(f"{prefix}pieces/")}


def test_deleted_jobs_lose_their_pieces_and_the_others_keep_theirs(app, connection, client, prefix):
    name = f"{prefix}queues/celery".encode()
    cancelled, named, other, waiting = (send_large(app, client, name) for _ in range(4))
    assert cancel(client, name, named, force=True)
    assert cancel(client, name, other, force=True)
    assert not cancel(client, name, named)
    assert discard(client, name, waiting) == 0
    assert ids_with_pieces(client, prefix) == {cancelled, named, other, waiting}

    assert cancel(client, name, cancelled)
    assert ids_with_pieces(client, prefix) == {named, other, waiting}
    assert discard(client, name, named) == 1
    assert ids_with_pieces(client, prefix) == {other, waiting}
    assert discard(client, name, all=True) == 1
    assert ids_with_pieces(client, prefix) == {waiting}
    assert Queue("celery")(connection).get().decode()[0] == ["x" * (1 << 20)]


def test_library_deletes_the_pieces_as_the_commands_do(app, client, prefix):
    name = f"{prefix}queues/celery".encode()
    queue = client.queue(name)
    cancelled, deleted, discarded, cleared = (send_large(app, client, name) for _ in range(4))
    assert cancel(client, name, deleted, force=True)
    assert cancel(client, name, discarded, force=True)

    assert queue.cancel(cancelled.decode())
    assert ids_with_pieces(client, prefix) == {deleted, discarded, cleared}
    del queue.failed[deleted.decode()]
    assert ids_with_pieces(client, prefix) == {discarded, cleared}
    queue.failed.clear()
    assert ids_with_pieces(client, prefix) == {cleared}
    assert queue.clear() == 1
    assert not ids_with_pieces(client, prefix)


@pytest.mark.parametrize("prefix", ["myqueues/"])
def test_pieces_are_found_under_a_prefix_that_ends_like_the_queues(app, client, prefix):
    name = f"{prefix}queues/celery".encode()
    assert cancel(client, name, send_large(app, client, name))
    assert not ids_with_pieces(client, prefix)


def test_pieces_are_found_for_a_queue_whose_name_has_queues(app, client, prefix):
    name = f"{prefix}queues/myqueues/high".encode()
    app.tasks["echo"].apply_async(["x" * (1 << 20)], queue="myqueues/high")
    [id] = ids_with_pieces(client, prefix)
    assert cancel(client, name, id)
    assert not ids_with_pieces(client, prefix)


def test_interrupted_command_deletes_the_pieces_of_the_jobs_that_it_has_deleted(app, client, prefix):
    name = f"{prefix}queues/celery".encode()
    kept = send_large(app, client, name)
    send_large(app, client, name)

    def interrupt(_count):
        raise KeyboardInterrupt

    with client.queue(name, (bytes, bytes)).take():
        with pytest.raises(KeyboardInterrupt):
            run_on_store(client, cancel_all, name, interrupt)
        assert ids_with_pieces(client, prefix) == {kept}


def test_job_that_is_retried_during_a_discard_keeps_its_pieces(app, client, prefix):
    name = f"{prefix}queues/celery".encode()
    id = send_large(app, client, name)
    assert cancel(client, name, id, force=True)
    large = run_on_store(client, large_messages, name, FAILED, None)
    assert large == [id]
    assert retry(client, name, id) == 1
    run_on_store(client, delete_pieces, name, large)
    assert ids_with_pieces(client, prefix) == {id}


def test_keys_that_only_look_like_pieces_are_kept(client, prefix):
    name, id = f"{prefix}queues/videos".encode(), "0" * 32
    client.set(f"{prefix}pieces/videos/{id}/0", "a program's own data")
    client.queue(name).put("convert", id=id)
    assert cancel(client, name, id.encode())
    assert ids_with_pieces(client, prefix) == {id.encode()}


@slow_test
def test_commands_on_another_programs_queue_need_no_rights_on_pieces():
    name = b"queues/videos"
    with RaftCluster(1, users={"ann": "secret"}) as cluster:
        root = cluster.client(30)
        root.users.add("bob", "secret")
        root.users.add_role("videos")
        root.users.allow("videos", "readwrite", prefix=name)
        root.users.grant("bob", "videos")
        with Client(cluster.addresses, 30, user="bob", password="secret") as bob:
            cancelled, discarded = (bob.queue(name).put("convert", id=digit * 32).encode() for digit in "01")
            assert cancel(bob, name, cancelled)
            assert cancel(root, name, discarded, force=True)
            assert discard(bob, name, discarded) == 1
            with pytest.raises(NotApplied):
                bob.get("forbidden")
            assert [row.denied for row in clients(root).clients if row.user == "bob"] == [1]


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


def test_reserved_task_returns_without_an_attempt_once_its_queue_is_paused(app, connection, client, prefix):
    queue = jobs(client, prefix)
    app.tasks["echo"].apply_async([1], countdown=60)
    message = Queue("celery")(connection).get()
    assert message.channel.confirm(message.delivery_tag)
    queue.pause()
    wait_until(lambda: not message.channel.confirm(message.delivery_tag), "the worker does not begin the task")
    wait_until(lambda: queue.stats().waiting == 1, "the task is back")
    queue.resume()
    again = Queue("celery")(connection).get()
    assert again.channel.confirm(again.delivery_tag)
    assert not again.delivery_info["redelivered"]


@slow_test
def test_tasks_with_a_countdown_wait_for_the_end_of_a_pause(app, worker, client, prefix, tmp_path):
    gate, queue = Gate(tmp_path / "gate", is_open=True), jobs(client, prefix)
    worker("--without-mingle")
    results = [app.tasks["wait"].apply_async([gate.name], countdown=8) for _ in range(5)]
    wait_until(lambda: queue.stats().running == 5, "the worker has reserved the tasks")
    queue.pause()
    wait_until(lambda: queue.stats().waiting == 5, "the tasks are due, and back in the queue")
    assert gate.runs == 0
    queue.resume()
    assert [result.get(30) for result in results] == ["passed"] * 5
