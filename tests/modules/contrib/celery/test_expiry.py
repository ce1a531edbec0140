"""What expires, what must not, and the warnings about it."""

import time
from datetime import timedelta

import pytest
from kombu import Exchange, Queue

from raftkv.contrib.common import close_clients
from raftkv.tools.shell.main import main
from tests.modules.client.real_nodes import call_lease
from tests.modules.contrib.celery.conftest import jobs
from tests.modules.contrib.celery.test_results import send_chord, work
from tests.modules.contrib.programs.celery_app import make_app
from tests.support.long_tests import slow_test
from tests.support.processes import wait_until
from tests.support.programs import run_main


@slow_test
def test_outage_counts_neither_for_queues_nor_for_chords_nor_for_sent_successors(lone, prefix):
    with make_app(lone.url, prefix) as app, app.connection() as connection, lone.client() as client:
        app.conf.result_expires = 300
        (app.tasks["echo"].s(1) | app.tasks["echo"].s())()
        work(app, connection)
        send_chord(app, client, prefix, 2)[0]()
        Queue("orders", Exchange("shop", "topic"), "#", expires=300)(connection).declare()
        kinds = b"/alive", b"/sent/", b"/size", b"/count", b"/part/", b"taskset"
        keys = [next(key for key in client.keys(prefix) if kind in key) for kind in kinds]
        client.set("deadline", "", ttl=300)

        def leads():
            return [client.ttl(key) - client.ttl("deadline") for key in keys]

        before, until = leads(), time.monotonic() + 8
        lone.nodes[0].kill()
        wait_until(lambda: time.monotonic() > until, "a long outage")
        lone.start()
        lone.leader()
        client.set("after", "")  # follows the entries with which the new leader counts the outage
        assert [key for key, old, new in zip(keys, before, leads(), strict=True) if new < old + 3] == []
        app.pool.force_close_all()


def test_users_of_a_queue_share_a_lease_that_none_of_them_revokes(connection, client, prefix):
    leases = set()
    for _ in range(2):
        with connection.clone() as other, other.Consumer([Queue("orders", Exchange("shop"), expires=600)]):
            pass
        close_clients()
        leases |= {entry.lease for entry in client.range(prefix=prefix) if entry.key.endswith(b"/alive")}
    [lease] = leases
    assert call_lease(client, "LeaseTimeToLive", ID=lease).grantedTTL > 600


def let_expire(client, prefix):
    call_lease(client, "LeaseRevoke", ID=client.entry(f"{prefix}bindings//orders//alive").lease)


@slow_test
@pytest.mark.parametrize("is_consumed", [False, True])
def test_expired_queue_is_logged_unless_a_consumer_that_declares_nothing_keeps_it(
    connection, client, prefix, caplog, is_consumed
):
    queue = Queue("orders", expires=600)
    for number in range(70):
        connection.Producer().publish(number, routing_key="orders", declare=[] if number else [queue])
    let_expire(client, prefix)
    with connection.clone() as other, other.Consumer([Queue("orders", no_declare=True)] * is_consumed):
        queue(connection).declare()
    assert jobs(client, prefix, "orders").count() == 70 * is_consumed
    assert ("'orders' has expired, and is deleted with 70 messages" in caplog.text) != is_consumed


def test_queue_that_an_undo_has_brought_back_does_not_count_as_expired(connection, client, nodes, prefix):
    queue = Queue("orders", expires=600)
    connection.Producer().publish("order", routing_key="orders", declare=[queue])
    revision = client.range(prefix=prefix).revision
    client.delete_prefix(prefix)
    lines = run_main(main, *nodes.addresses, "EXPORT", prefix, "--revision", revision, "--jobs").out
    run_main(main, *nodes.addresses, "IMPORT", "--missing", stdin=lines)
    assert jobs(client, prefix, "orders").count() == 1
    queue(connection).declare()
    assert jobs(client, prefix, "orders").count() == 1


@pytest.mark.parametrize("exchange", ["dead", ""])
def test_queue_with_a_dead_letter_exchange_loses_no_message(connection, client, prefix, caplog, exchange):
    queue = Queue("orders", message_ttl=1, queue_arguments={"x-dead-letter-exchange": exchange})(connection)
    for _ in range(2):
        queue.declare()
    with connection.clone() as other:
        for publisher in (connection, other):
            publisher.Producer().publish("order", routing_key="orders", expiration=1)
    assert {client.ttl(key) for key in client.keys(prefix)} == {None}
    assert caplog.text.count("do not expire") == 1
    queue.get().reject()
    queue.get().ack()
    connection.close()
    assert (jobs(client, prefix, "orders").count(), len(jobs(client, prefix, "orders").failed)) == (0, 1)


def test_large_message_that_was_taken_no_longer_expires(connection, client, prefix):
    connection.Producer().publish("x" * 2**21, routing_key="large", expiration=600)
    Queue("large")(connection).get().requeue()
    connection.close()
    assert {client.ttl(key) for key in client.keys(prefix)} == {None}


def test_each_option_without_an_effect_gets_one_warning(connection, caplog):
    exchange = Exchange("shop", arguments={"alternate-exchange": "other"})
    arguments = {"binding_arguments": {"x-match": "all"}, "consumer_arguments": {"x-priority": 1}}
    for _ in range(2):
        with connection.Consumer([Queue("orders", exchange, max_length=5, exclusive=True, **arguments)]):
            pass
    names = "alternate-exchange", "x-match", "x-priority", "x-max-length", "exclusive", "auto_delete"
    assert [*map(caplog.text.count, names)] == [1] * 6


def test_celerys_own_queues_get_no_warning(app, connection, caplog):
    app.control.ping(timeout=0.01)
    for queue in (app.control.mailbox.get_queue("one"), app.events.Receiver(connection).queue, app.amqp.default_queue):
        queue(connection).declare()
    assert "without an effect" not in caplog.text


@pytest.mark.parametrize(
    ("folder", "evict", "warnings"),
    [("", True, 1), ("pieces/", True, 1), ("results/celery-", True, 1), ("cache/", True, 0), ("", False, 0)],
)
def test_tasks_under_an_evicting_quota_get_a_warning(app, connection, client, prefix, caplog, folder, evict, warnings):
    client.set_quota(prefix + folder, "1 MiB", evict=evict)
    app.tasks["echo"].delay(1)
    work(app, connection)
    assert caplog.text.count("evicting quota") == warnings


def test_times_to_live_that_mean_for_ever_are_shortened(app, connection, client, prefix):
    app.conf.result_expires = for_ever = 9_999_999_999
    for finish in send_chord(app, client, prefix, 2):
        finish()
    assert jobs(client, prefix).count() == 3
    app.backend.mark_as_done("large", large := "x" * (2 << 20))
    assert app.AsyncResult("large").get(30) == large
    with connection.SimpleQueue(Queue("mails", Exchange("mails"), "mails", expires=for_ever)) as queue:
        queue.put("mail", expiration=for_ever)
        assert queue.get(timeout=30).payload == "mail"
    assert client.ttl(f"{prefix}results/celery-task-meta-large") == pytest.approx(9e9, abs=600)


@pytest.mark.parametrize(("setting", "expected"), [(None, 1000), (timedelta(hours=1), 3600), (0, None)])
def test_failures_have_their_own_expiry(app, client, prefix, setting, expected):
    app.conf.update(result_expires=1000, result_failure_expires=setting)
    app.backend.mark_as_failure("failed", ValueError())
    app.backend.mark_as_done("done", 1)
    assert client.ttl(f"{prefix}results/celery-task-meta-failed") == pytest.approx(expected, abs=60)
    assert client.ttl(f"{prefix}results/celery-task-meta-done") == pytest.approx(1000, abs=60)
