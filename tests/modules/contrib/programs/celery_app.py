"""An application of Celery. Workers import it as `celery_app:worker_app`."""

import os
import signal
import sys

from celery import Celery, shared_task
from celery.exceptions import Reject
from celery.worker.control import control_command

import raftkv.contrib.celery
from tests.modules.contrib.programs.gates import pass_gate

TTL = 60
"""No stall of a busy machine costs a worker its tasks. Tests that wait for the end of a lease choose a shorter one."""


def make_app(url, prefix):
    app = Celery(os.environ.get("APP_NAME", "tests") or None, broker=url, backend=url, set_as_current=False)
    app.conf.broker_transport_options = {"key_prefix": prefix, "ttl": int(os.environ.get("TTL", TTL))}
    if "MAX_ATTEMPTS" in os.environ:
        app.conf.broker_transport_options["max_attempts"] = int(os.environ["MAX_ATTEMPTS"])
    if "SHARE_QUEUES" in os.environ:
        app.conf.broker_transport_options["share_queues"] = True
    app.conf.result_backend_transport_options = {"key_prefix": prefix}
    app.conf.task_acks_late = "ACKS_EARLY" not in os.environ
    app.conf.task_track_started = True
    return app


def __getattr__(name):
    if name != "worker_app":
        raise AttributeError(name)
    return make_app(os.environ["RAFTKV_URL"], os.environ["PREFIX"])


wait = shared_task(name="wait")(pass_gate)


@shared_task(name="total")
def total(numbers):
    return sum(numbers)


@shared_task(name="retry", bind=True)
def retry(self):
    if self.request.retries < 2:
        raise self.retry(countdown=0.1)
    return self.request.retries


@shared_task(name="echo")
def echo(value):
    return value


@shared_task(name="add_part", bind=True)
def add_part(self, number):
    self.add_to_chord(self.app.tasks["echo"].s(10 * number))
    return number


@shared_task(name="reject")
def reject():
    raise Reject(requeue=False)


@shared_task(name="crash", reject_on_worker_lost=True)
def crash(gate):
    pass_gate(gate)
    os.kill(os.getpid(), 9)


@shared_task(name="exit")
def exit_with_status():
    sys.exit(3)


@shared_task(name="ignore_sigterm")
def ignore_sigterm(gate):
    signal.pthread_sigmask(signal.SIG_BLOCK, [signal.SIGTERM])
    pass_gate(gate)


@control_command()
def reconnect(state, new_queue):
    """Reconnect with a further queue, as Celery 5.6 does once the worker has sent a task to it."""
    state.app.amqp.queues.select_add(new_queue)
    receiver = state.consumer.connection.transport.receiver
    receiver.failure = raftkv.Error("the test ends the connection", "UNAVAILABLE")
    receiver.wake_connection()
