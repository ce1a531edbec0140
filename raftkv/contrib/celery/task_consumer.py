"""Prepares a worker's consumer of tasks: claims its queues (applications.py), and applies `worker_disable_prefetch`.

Celery sends no signal before it begins to consume a queue, so this wraps its methods.
"""

from collections.abc import Callable
from functools import cache, partial, wraps
from typing import Any, Final

from celery import signals
from celery.exceptions import WorkerShutdown
from celery.worker import state
from celery.worker.consumer import Consumer, Tasks

from raftkv.contrib.celery.applications import OtherApplication, QueueClaims, name_of
from raftkv.contrib.celery.transport import Transport
from raftkv.contrib.common import LOG

_GOES_ON: Final = "raftkv: the worker goes on without this queue: %s"


@cache
def prepare_task_consumers() -> None:
    """Call this before the worker begins to consume. Further calls do nothing."""
    Tasks.start = _start(Tasks.start)
    Consumer.add_task_queue = _add_queue(Consumer.add_task_queue)
    Consumer.cancel_task_queue = _cancel_queue(Consumer.cancel_task_queue)
    signals.worker_shutdown.connect(_give_up_claims)


def _start(start: Callable[[Any, Any], None]) -> Callable[[Any, Any], None]:
    """Wrap the step that creates the consumer of tasks. Celery repeats it whenever it reconnects."""

    @wraps(start)
    def method(step: Any, consumer: Any) -> None:
        transport = consumer.connection.transport
        if not isinstance(transport, Transport):
            start(step, consumer)
            return
        settings = consumer.app.conf
        if settings.worker_disable_prefetch:
            settings.worker_disable_prefetch = False  # or Celery would log that only Redis supports it
            try:
                start(step, consumer)
            finally:
                settings.worker_disable_prefetch = True
            consumer.task_consumer.channel.disable_prefetch(partial(_free_slots, consumer))
        else:
            start(step, consumer)
        _claim_queues(consumer, transport)

    return method


def _free_slots(consumer: Any) -> int:
    """Return how many more tasks the pool can run. A task that waits for its countdown or rate limit needs no slot."""
    slots: int = getattr(consumer.controller, "max_concurrency", None) or consumer.pool.num_processes
    return slots - len(state.reserved_requests)


def _claim_queues(consumer: Any, transport: Transport) -> None:
    if (application := name_of(consumer.app)) is None:
        return
    if (claims := _claims_of(consumer)) is None:
        claims = consumer.raftkv_claims = QueueClaims(transport.broker, application, transport.ttl)
    for queue in consumer.task_consumer.queues:
        try:
            claims.add(queue.name)
        except OtherApplication as error:
            if not getattr(consumer, "raftkv_has_begun", False):
                LOG.critical("raftkv: %s", error)
                raise WorkerShutdown(1) from None
            # When Celery 5.6 reconnects, it also consumes the queues to which the worker has only sent tasks.
            LOG.error(_GOES_ON, error)
            consumer.task_consumer.cancel_by_queue(queue.name)
    consumer.raftkv_has_begun = True


def _add_queue(add: Callable[..., None]) -> Callable[..., None]:
    @wraps(add)
    def method(consumer: Any, queue: str, *arguments: Any, **options: Any) -> None:
        try:
            if claims := _claims_of(consumer):
                claims.add(_resolved(consumer, queue))
        except OtherApplication as error:
            LOG.error(_GOES_ON, error)
        else:
            add(consumer, queue, *arguments, **options)

    return method


def _cancel_queue(cancel: Callable[[Any, str], None]) -> Callable[[Any, str], None]:
    @wraps(cancel)
    def method(consumer: Any, queue: str) -> None:
        cancel(consumer, queue)
        if claims := _claims_of(consumer):
            claims.remove(_resolved(consumer, queue))

    return method


def _resolved(consumer: Any, name: str) -> str:
    """Return the queue's real name if `name` is an alias, and otherwise `name`."""
    queue = consumer.app.amqp.queues.aliases.get(name)
    return name if queue is None else str(queue.name)


def _give_up_claims(sender: Any, **_: object) -> None:
    if claims := _claims_of(getattr(sender, "consumer", None)):
        claims.close()


def _claims_of(consumer: Any) -> QueueClaims | None:
    return getattr(consumer, "raftkv_claims", None)
