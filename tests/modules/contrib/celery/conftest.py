"""What the tests of Celery share."""

from uuid import uuid4

import pytest
from celery.app.trace import build_tracer
from kombu import Connection

from tests.modules.contrib.programs.celery_app import make_app
from tests.support.processes import wait_until


@pytest.fixture
def prefix():
    return f"{uuid4().hex}/"


@pytest.fixture
def app(url, prefix):
    with make_app(url, prefix) as app:
        yield app
        app.pool.force_close_all()


@pytest.fixture
def worker(start, prefix):
    def worker(*options, name="one", module="tests.modules.contrib.programs.celery_app", **variables):
        command = "-m", "celery", "-A", f"{module}:worker_app", "worker"
        variables.setdefault("PREFIX", prefix)
        started = start(*command, "-c", "2", "-l", "INFO", "-n", f"{name}@test", *options, **variables)
        wait_until(lambda: " ready." in started.output() or started.process.poll() is not None, "the worker starts")
        return started

    return worker


@pytest.fixture
def connection(url, prefix):
    with Connection(url, transport_options={"key_prefix": prefix}) as connection:
        yield connection


def jobs(client, prefix, name="celery"):
    return client.queue(f"{prefix}queues/{name}", "text")


def as_task(app, function):
    def run():
        return function()

    return app.task(run, name=uuid4().hex, shared=False, lazy=False, ignore_result=True)


def in_received_task(app, function):
    """Call the function within a task, as a worker runs it. Returns its result, or raises its exception."""
    task = as_task(app, function)
    # `eager` only makes the tracer raise the exception. The request is that of a worker.
    return build_tracer(task.name, task, app=app, eager=True, propagate=True)(uuid4().hex, (), {}, {}).retval
