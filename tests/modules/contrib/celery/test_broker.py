"""The transport of kombu."""

import os
from contextlib import suppress

import pytest
from kombu import Connection, Exchange, Queue
from kombu.exceptions import OperationalError

from raftkv import OutcomeUnknown
from raftkv import Queue as WorkQueue
from tests.modules.contrib.celery.conftest import jobs
from tests.modules.contrib.programs.celery_app import make_app
from tests.support.long_tests import slow_test
from tests.support.processes import free_addresses, wait_until


@slow_test
def test_consumer_that_gets_slow_returns_what_it_has_taken_beyond_its_prefetch_count(connection, client, prefix):
    queue, received = Queue("quick"), []
    for number in range(200):
        connection.Producer().publish(number, routing_key="quick", declare=[queue])

    def handle(number, message):
        received.append(number)
        if len(received) <= 100:
            message.ack()

    def has_only_its_share():
        with suppress(TimeoutError):
            connection.drain_events(timeout=0.1)
        return len(received) == 104 and jobs(client, prefix, "quick").stats().waiting == 96

    with connection.Consumer(queue, callbacks=[handle], prefetch_count=4):
        while len(received) < 104:
            connection.drain_events(timeout=30)
        wait_until(has_only_its_share, "the other jobs are free for other workers")


@slow_test
def test_consumer_leaves_most_tasks_with_a_countdown_in_the_queue(app, connection, client, prefix, monkeypatch):
    monkeypatch.setattr("raftkv.contrib.celery.receiver._MAX_HELD", 2)
    for countdown in (3600, 3600, 3600, 3600, 5):
        last = app.tasks["total"].apply_async([[1]], countdown=countdown)
    got = []
    with connection.Consumer([Queue("celery", Exchange("celery"), "celery")], on_message=got.append):
        while last.id not in [message.headers["id"] for message in got]:
            connection.drain_events(timeout=30)
        wait_until(lambda: jobs(client, prefix).stats().delayed == 2, "the others wait in the queue")
    assert [message.delivery_info["redelivered"] for message in got] == [False] * 3


@slow_test
def test_consumer_gets_no_task_during_a_pause(connection, client, prefix):
    paused, other, received = Queue("paused"), Queue("other"), []
    jobs(client, prefix, "paused").pause()
    for queue in paused, other, other:
        connection.Producer().publish(queue.name, routing_key=queue.name, declare=[queue])
    with connection.Consumer([paused, other], callbacks=[lambda body, message: (received.append(body), message.ack())]):
        while len(received) < 2:
            connection.drain_events(timeout=30)
        assert jobs(client, prefix, "paused").stats().waiting == 1
        jobs(client, prefix, "paused").resume()
        while len(received) < 3:
            connection.drain_events(timeout=30)
    assert received == ["other", "other", "paused"]


def test_delay_raises_celerys_error_if_there_is_no_cluster(prefix):
    with make_app(f"raftkv://{free_addresses(1)[0]}?timeout=0.1", prefix) as app:
        app.conf.broker_connection_timeout = 0.1
        with pytest.raises(OperationalError):
            app.tasks["total"].apply_async([[1]], retry=False)


def test_publish_that_is_retried_after_an_unknown_outcome_is_queued_once(connection, client, prefix, monkeypatch):
    put = WorkQueue.put

    def lose_response(self, *arguments, **options):
        monkeypatch.setattr(WorkQueue, "put", put)
        put(self, *arguments, **options)
        raise OutcomeUnknown("no response", "DEADLINE_EXCEEDED")

    monkeypatch.setattr(WorkQueue, "put", lose_response)
    for _ in range(2):
        connection.Producer().publish("task", routing_key="celery", retry=True, retry_policy={"interval_start": 0})
    assert jobs(client, prefix).count() == 2


@slow_test
def test_message_that_is_too_large_is_refused_and_not_retried(connection):
    with pytest.raises(ValueError, match="limit of 16 MiB"):
        connection.Producer().publish("x" * 17 * 2**20, routing_key="celery", retry=True)


def test_consumer_holds_no_more_than_its_prefetch_and_serves_all_queues(connection, client, prefix):
    got = []
    for name in "aaaaaabbbbbb":
        connection.Producer().publish(name, routing_key=name)

    def drain():
        with pytest.raises(TimeoutError):
            connection.drain_events(timeout=0.1)
        return sum(jobs(client, prefix, name).stats().running for name in "ab") == 1

    with connection.Consumer([Queue("a"), Queue("b")], on_message=got.append, prefetch_count=1):
        connection.drain_events(timeout=30)
        wait_until(drain, "it holds one job")
        while len(got) < 12:
            got[-1].ack()
            connection.drain_events(timeout=30)
    assert "".join(message.decode() for message in got) in ("ab" * 6, "ba" * 6)
    assert not any(message.delivery_info["redelivered"] for message in got)


def test_messages_return_when_they_are_requeued_or_their_connection_closes(connection, client, prefix):
    jobs(client, prefix).put("no message")
    connection.Producer().publish("task", routing_key="celery")
    queue = Queue("celery", channel=connection.channel())
    queue.get().requeue()
    assert queue.get().delivery_info["redelivered"]
    connection.close()
    stats = jobs(client, prefix).stats()
    assert (stats.waiting, stats.running, stats.delayed) == (1, 0, 1)


@slow_test
def test_queue_that_expires_is_deleted_only_without_a_consumer(connection, client, prefix):
    exchange = Exchange("events", "topic")
    kept, left = (Queue(name, exchange, "task.#", expires=ttl) for name, ttl in [("kept", 3), ("left", 4)])
    got = []

    def publish():
        connection.Producer().publish("event", "task.sent", exchange=exchange)
        connection.drain_events(timeout=30)
        return not jobs(client, prefix, "left").count()

    with connection.Consumer([kept], on_message=got.append, no_ack=True):
        left(connection.default_channel).declare()
        assert not publish()
        wait_until(publish, "the queue without a consumer is deleted")
    assert not [key for key in client.keys(prefix) if b"left" in key]


@slow_test
def test_queue_expires_although_nothing_is_published_to_it(connection, client, prefix):
    connection.Producer().publish("x" * 2**20, routing_key="left", declare=[Queue("left", expires=1)])
    with connection.Consumer([Queue("kept", expires=2)]):
        wait_until(lambda: not [key for key in client.keys(prefix) if b"left" in key], "the queue is deleted")


def test_messages_expire_by_their_own_time_or_that_of_their_queue(connection, client, prefix):
    exchange = Exchange("events", "topic")
    with connection.clone() as monitor:
        Queue("short", exchange, "#", message_ttl=1)(monitor).declare()
        Queue("long", exchange, "#", message_ttl=1)(monitor).declare()
        Queue("long", exchange, "#")(monitor).declare()
    connection.Producer().publish("stays", "task.sent", exchange=exchange, declare=[exchange])
    connection.Producer().publish("goes", "task.sent", exchange=exchange, expiration=1)
    wait_until(lambda: [jobs(client, prefix, name).count() for name in ("short", "long")] == [0, 1], "they expire")
    assert Queue("long")(connection).get().decode() == "stays"


@pytest.mark.parametrize(
    ("highest", "options", "order"),
    [
        (None, {}, [1, None, 5, 3, 9]),
        (None, {"priority_steps": [*range(10)]}, [None, 1, 3, 5, 9]),
        (5, {}, [5, 9, 3, 1, None]),
    ],
)
def test_priorities_are_ordered_as_with_redis_or_rabbitmq(url, prefix, highest, options, order):
    with Connection(url, transport_options={"key_prefix": prefix, **options}) as connection:
        queue = Queue("tasks", max_priority=highest)(connection)
        for priority in (5, 1, 9, None, 3):
            connection.Producer().publish([priority], routing_key="tasks", priority=priority, declare=[queue])
        assert [queue.get().decode()[0] for _ in order] == order


def test_queues_can_be_served_in_their_order(url, prefix):
    got = []
    with Connection(url, transport_options={"key_prefix": prefix, "queue_order_strategy": "priority"}) as connection:
        for name in "abab":
            connection.Producer().publish(name, routing_key=name)
        with connection.Consumer([Queue("b"), Queue("a")], on_message=got.append):
            while len(got) < 4:
                connection.drain_events(timeout=30)
    assert [message.decode() for message in got] == [*"bbaa"]


@slow_test
@pytest.mark.parametrize("mebibytes", [2, pytest.param(16, marks=slow_test)])
def test_large_message_and_result_arrive_and_leave_no_key(app, connection, client, prefix, mebibytes):
    text, queue = os.urandom(mebibytes << 19).hex(), Queue("large")(connection)
    for body in (text, text[: 2**20]):
        connection.Producer().publish(body, routing_key="large")
    assert {client.ttl(key) for key in client.keys(prefix)} == {None}
    queue.get().requeue()
    assert (queue.get(no_ack=True).decode() == text, queue.purge()) == (True, 1)
    app.backend.mark_as_done("id", text)
    assert [app.AsyncResult("id").get(30)].count(text) == 1  # pytest would take minutes to show a difference
    app.AsyncResult("id").forget()
    wait_until(lambda: not client.keys(prefix), "all pieces are deleted")


def test_success_deletes_the_pieces_of_a_large_state_before_it(app, client, prefix):
    app.backend.store_result("id", "x" * 2**21, "PROGRESS")
    app.backend.mark_as_done("id", 1)
    assert (app.AsyncResult("id").get(30), len(client.keys(prefix))) == (1, 1)


def test_large_broadcast_arrives(connection):
    exchange, got = Exchange("all", "fanout"), []
    with connection.Consumer([Queue("mine", exchange)], on_message=got.append, no_ack=True):
        for size in (2**21, 1):
            connection.Producer().publish("x" * size, exchange=exchange)
        while len(got) < 2:
            connection.drain_events(timeout=30)
    assert [len(message.decode()) for message in got] == [2**21, 1]
