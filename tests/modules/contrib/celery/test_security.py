"""Celery's settings for TLS and logins take effect, or the adapter refuses to connect."""

import ssl
import subprocess
import sys

import pytest

from raftkv import Error
from raftkv.testing import RaftCluster
from tests.modules.contrib.programs.celery_app import make_app
from tests.support.long_tests import slow_test
from tests.support.processes import free_addresses


@pytest.fixture(scope="module")
def secured():
    with RaftCluster(1, tls=True, users={"ann": "secret"}) as cluster:
        yield cluster


def use_broker(app):
    with app.connection() as connection, connection.clone().SimpleQueue("q") as queue:
        queue.put("message")
        message = queue.get(timeout=30)
        message.ack()
        queue.channel.connection.client.release()
    return message.payload


def use_backend(app):
    app.backend.store_result("id", "result", "SUCCESS")
    return app.backend.get_result("id")


@pytest.mark.parametrize("form", ["", "ssl_"], ids=["RabbitMQ", "Redis"])
def test_broker_takes_tls_and_login_from_celerys_settings(secured, prefix, form):
    with make_app(f"raftkv://{secured.addresses[0]}", prefix) as app:
        use_ssl = {f"{form}ca_certs": str(secured.ca), f"{form}cert_reqs": ssl.CERT_REQUIRED}
        app.conf.update(broker_use_ssl=use_ssl, broker_user="ann", broker_password="secret")
        assert use_broker(app) == "message"


@pytest.mark.parametrize("setting", ["redis_backend_use_ssl", "broker_use_ssl"])
def test_backend_takes_tls_and_login_from_celerys_settings(secured, prefix, setting):
    with make_app(f"raftkv://{secured.addresses[0]}", prefix) as app:
        app.conf.update({setting: {"ssl_ca_certs": str(secured.ca)}}, redis_username="ann", redis_password="secret")
        assert use_backend(app) == "result"


def test_transport_options_may_have_tls_and_login(secured, prefix):
    with make_app(f"raftkv://{secured.addresses[0]}", prefix) as app:
        for options in app.conf.broker_transport_options, app.conf.result_backend_transport_options:
            options.update(ca=secured.ca, username="ann", password="secret")
        assert (use_broker(app), use_backend(app)) == ("message", "result")


@pytest.mark.parametrize("broker", ["rediss://localhost:6379", "amqps://localhost", "raftkv://other:2379"])
def test_tls_of_another_broker_does_not_apply_to_the_backend(url, prefix, broker):
    with make_app(url, prefix) as app:
        app.conf.update(broker_url=broker, broker_use_ssl=True)
        assert use_backend(app) == "result"


@pytest.mark.parametrize(
    ("settings", "query", "problem"),
    [
        ({"broker_use_ssl": True}, "", "TLS"),
        ({"broker_use_ssl": {"ssl_cert_reqs": ssl.CERT_NONE}}, "", "TLS"),
        ({"broker_login_method": "EXTERNAL"}, "", "TLS"),
        ({"broker_use_ssl": True}, "&tls=false", "the URL has tls=false"),
        ({"broker_use_ssl": {"ssl_ca_data": "..."}}, "", "replace the option ssl_ca_data"),
        ({"broker_login_method": "GSSAPI"}, "", "remove broker_login_method"),
        ({"broker_user": "ann"}, "", "password is missing"),
    ],
)
def test_broker_does_not_connect_with_less_than_its_settings_ask_for(addresses, prefix, settings, query, problem):
    with make_app(f"raftkv://{addresses[0]}?timeout=0.5{query}", prefix) as app:
        app.conf.update(settings)
        with pytest.raises((Error, ValueError), match=problem), app.connection() as connection:
            connection.transport.broker.client.get("key")


REPORT = """
import sys, django.conf
import raftkv.contrib.celery
from celery import Celery
from django.views.debug import ExceptionReporter

django.conf.settings.configure(SECRET_KEY="for tests", CELERY_BROKER_URL=sys.argv[1])
django.setup()
app = Celery(broker=sys.argv[1], backend=sys.argv[1])
app.conf.task_publish_retry = False
app.conf.broker_transport_options = {"max_retries": 0}
for use in lambda: app.send_task("task"), lambda: app.backend.get_result("id"):
    try:
        use()
    except Exception:
        print(ExceptionReporter(None, *sys.exc_info()).get_traceback_html())
"""


@slow_test
@pytest.mark.parametrize("query", ["typo=1", "timeout=0.1"])
def test_djangos_error_report_shows_no_password_of_the_broker(query):
    url = f"raftkv://ann:hunter2@{free_addresses(1)[0]}?{query}"
    done = subprocess.run([sys.executable, "-c", REPORT, url], capture_output=True, text=True, timeout=60, check=True)
    assert done.stdout.count("<!DOCTYPE html>") == 2
    assert [line for line in done.stdout.splitlines() if "hunter2" in line] == []
