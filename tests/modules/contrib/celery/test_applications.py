"""Two applications with one key prefix."""

from contextlib import ExitStack

import pytest
from celery import Celery

from benchmarks.celery_tasks import fill
from raftkv import Client
from raftkv.client.internal import run_on_store
from raftkv.client.store import RemoteStore
from raftkv.contrib.celery.applications import OtherApplication, QueueClaims, name_of
from raftkv.contrib.celery.broker import Broker
from raftkv.testing import RaftCluster
from tests.support.long_tests import slow_test
from tests.support.processes import wait_until


@pytest.fixture
def claims(url, prefix):
    """Returns a function that creates the claims of a new worker."""

    def create(application, url=url, ttl=60):
        created = QueueClaims(Broker(url, {}, prefix), application, ttl)
        stack.callback(created.close)
        return created

    with ExitStack() as stack:
        yield create


def keys_of(client, prefix):
    return client.range(prefix=f"{prefix}applications/")


@pytest.mark.parametrize("other", ["blog", "shop2", "sho", "shop/x", "zoo"])
def test_queue_is_refused_to_another_application_while_any_worker_has_it(claims, other):
    first, second, later = claims("shop"), claims("shop"), claims(other)
    first.add("mail")
    second.add("mail")
    later.add("mail/urgent")
    first.close()
    with pytest.raises(OtherApplication, match=r"the application 'shop' .* key_prefix .* share_queues"):
        later.add("mail")
    second.close()
    wait_until(lambda: is_granted(later, "mail"), "the queue is free")


def is_granted(claims, queue):
    try:
        claims.add(queue)
    except OtherApplication:
        return False
    return True


@pytest.mark.parametrize("name", [None, "__main__"])
def test_script_has_no_name(name):
    assert name_of(Celery(name, set_as_current=False)) is None


@slow_test
def test_worker_keeps_its_queue_although_another_application_has_come_while_its_key_was_gone(claims, client, prefix):
    shop = claims("shop", ttl=3)
    shop.add("mail")
    [own] = keys_of(client, prefix)
    client.set(f"{prefix}applications/mail/blog/1", "")
    run_on_store(client, RemoteStore.revoke, own.lease)
    shop.add("mail")  # as after a reconnection
    wait_until(lambda: client.exists(own.key), "the key is written again")


@slow_test
def test_worker_begins_with_a_full_store(claims):
    with RaftCluster(1, {"MAX_STATE_BYTES": 1 << 20}) as cluster, Client(cluster.addresses) as client:
        fill(client, reserve=2)
        assert is_granted(claims("shop", f"raftkv://{cluster.addresses[0]}"), "mail")


@slow_test
def test_later_worker_of_another_application_exits_unless_it_shares_the_queue(app, worker):
    worker("--without-mingle", APP_NAME="shop")
    blog = worker("--without-mingle", name="two", APP_NAME="blog")
    assert blog.process.wait(30) == 1
    assert "give each application its own key_prefix" in blog.output()
    assert "Traceback" not in blog.output()
    assert app.tasks["total"].delay([1, 2]).get(30) == 3
    assert " ready." in worker("--without-mingle", name="three", APP_NAME="blog", SHARE_QUEUES="1").output()


@slow_test
def test_running_worker_adds_a_queue_only_once_the_other_application_has_left_it(app, worker, claims, client, prefix):
    shop = claims("shop")
    shop.add("mail")
    blog = worker("--without-mingle", APP_NAME="blog")
    app.control.add_consumer("mail")
    wait_until(lambda: "goes on without this queue" in blog.output(), "the worker refuses the queue")
    shop.remove("mail")
    wait_until(lambda: len(keys_of(client, prefix)) == 1, "the queue is given up")
    app.control.add_consumer("mail")
    assert app.tasks["total"].apply_async([[1, 2]], queue="mail").get(30) == 3
    assert not is_granted(shop, "mail")
    app.control.cancel_consumer("mail")
    wait_until(lambda: is_granted(shop, "mail"), "the worker gives the queue up")
    blog.process.terminate()
    blog.process.wait(30)
    assert is_granted(shop, "celery")


@slow_test
def test_worker_that_reconnects_goes_on_without_a_new_queue_of_another_application(app, worker, claims):
    claims("shop").add("mail")
    blog = worker("--without-mingle", APP_NAME="blog")
    foreign = app.tasks["total"].apply_async([[1, 2]], queue="mail")
    app.control.broadcast("reconnect", {"new_queue": "mail"})
    wait_until(lambda: "has a worker of the application 'shop'" in blog.output(), "the worker checks the queue")
    assert app.tasks["total"].delay([1, 2]).get(30) == 3
    assert blog.process.poll() is None
    assert foreign.state == "PENDING"
