"""Celery's broker as a transport of kombu. broker.py sends the messages, and receiver.py takes them.

The transport has these limits and rare cases:

* A worker holds about 256 tasks with a countdown, and `inspect scheduled` lists these. Further tasks wait in the
  cluster until they are due. `raftkv QUEUES` counts them, and `revoke` works for them too.
* A worker that finishes hundreds of tasks a second takes up to 64 more tasks than its prefetch count. After a second or
  two, it returns the extra tasks that it has not started.
* If a task can't be moved to the end of its queue or set aside, because the store and its reserve are full or the task
  is too large for a transaction, the worker delays the task by 30 seconds instead.
* If the cluster refuses an acknowledgement, the worker retries it, and starts no further task from that queue until the
  acknowledgement succeeds. If the worker exits or its lease expires first, a task that it has started can run again.
* A worker notices a pause of its queues within about a second. It keeps a task with a countdown or a rate limit until
  the task is due, and then returns it to the paused queue.
* A worker that is denied access may miss commands such as `revoke` until it has access again.
* If a queue with `expires` (or `event_queue_expires`) has had no consumer and has not been declared for that long, any
  running worker deletes the queue and its messages, and logs the number of messages.
* RabbitMQ's arguments, such as `max_length` or `alternate-exchange`, have no effect and cause a warning. `auto_delete`
  and `exclusive` cause this warning only if the queue has no `expires`.
* While the store is full, workers send no events, and store no states that only report progress, such as `STARTED`.
* Until a task that was set aside as unknown runs, its result is the error `NotRegistered`. An `AsyncResult` that has
  seen this error keeps it, so the real result needs a new one.
* In a queue with `x-dead-letter-exchange`, messages do not expire, and a rejected message is set aside.

Tasks, messages and results expire as follows:

* A worker that gets a task after its `expires` marks it as `REVOKED`.
* After a queue's `message_ttl`, `event_queue_ttl` or a message's `expiration`, the cluster deletes the message, unless
  a consumer has taken it.
* After `result_expires`, the cluster deletes a result, and abandons a chord of which no task has finished for so long.
  A result with the state `FAILURE` follows `result_failure_expires` if that is set.
* Downtime of the cluster counts for tasks, messages and results, but not for queues and chords. An expiry of more than
  285 years is shortened to that.
"""

import math
import selectors
import time
from collections import deque
from collections.abc import Callable
from functools import partial
from typing import Any, Final
from urllib.parse import quote, unquote

from kombu.transport import virtual
from kombu.transport.base import to_rabbitmq_queue_arguments

from raftkv import Error, __version__
from raftkv.client.internal import FIXTURES, Reporter
from raftkv.contrib.celery.bindings import Bindings
from raftkv.contrib.celery.broker import Broker
from raftkv.contrib.celery.calls import call
from raftkv.contrib.celery.declarations import DEAD_LETTERS, effective_arguments, warn_of_ignored
from raftkv.contrib.celery.fixtures import Declarations, restore_workers_bindings
from raftkv.contrib.celery.receiver import Delivery, Receiver
from raftkv.contrib.celery.redis_settings import claim_queue, options_of_broker
from raftkv.contrib.common import LOG, become_worker, storable
from raftkv.contrib.redirection import current_test

_MAX_INBOX: Final = 64
_INBOX_TIMEOUT_S: Final = 1.0
"""A worker with short tasks takes more jobs than its prefetch count. If they wait in its inbox for this long, it
returns them to their queue for other workers."""
_TEST_POLL_S: Final = 0.05
"""How often a worker under `raftkv_isolated` checks whether another test has begun."""


class Channel(virtual.Channel):
    supports_fanout = True
    do_restore = False  # a job stays in its queue until it is acknowledged

    # These options have the same meaning and defaults as in the Redis transport.
    from_transport_options = (*virtual.Channel.from_transport_options, "priority_steps", "queue_order_strategy")
    priority_steps = (0, 3, 6, 9)
    queue_order_strategy = "round_robin"

    def __init__(self, connection: Transport, **options: Any) -> None:
        super().__init__(connection, **options)
        self._transport = connection
        self._broker = connection.broker
        self._bindings = connection.bindings
        self._inbox: deque[Delivery] = deque()
        """Messages that the receiver has taken, and that no consumer has got yet."""
        self._unacked: set[str] = set()
        self._not_begun: set[str] = set()
        """The tags of tasks that Celery has received but not started. Requeuing one does not count as an attempt."""
        self._dead_lettered: set[str] = set()
        """Those of the channel's queues that have a dead-letter exchange."""
        self._no_ack: dict[str, bool] = {}
        self._stops: dict[str, list[Callable[[], None]]] = {}
        self._stop_taking: list[Callable[[], None]] = []
        self._prefetch = 0
        self._free_slots: Callable[[], int] | None = None
        """Set by `disable_prefetch`."""
        self._is_delivering = False

    # ---- queues and bindings -----------------------------------------------------------------------------------------

    def _size(self, queue: str) -> int:
        return call(self._broker.queue(queue).stats).waiting

    def _purge(self, queue: str) -> int:
        return self._broker.purge(queue)

    def prepare_queue_arguments(self, arguments: Any, **options: Any) -> Any:
        return to_rabbitmq_queue_arguments(arguments, **options)

    def exchange_declare(self, exchange: Any = None, *others: Any, **options: Any) -> None:
        warn_of_ignored(f"the exchange {exchange!r}", options.get("arguments"))
        super().exchange_declare(exchange, *others, **options)

    def queue_declare(self, queue: Any = None, passive: bool = False, **options: Any) -> Any:
        return super().queue_declare(queue, passive, is_passive=passive, **options)

    def _new_queue(self, queue: str, arguments: Any = None, is_passive: bool = False, **options: Any) -> None:
        if not is_passive:
            self._transport.declarations.follow_test()
            owner = self._transport.client.transport_options.get("global_keyprefix")
            if owner and not (options.get("auto_delete") or options.get("exclusive")):
                claim_queue(self._broker, queue, str(owner))
            self._bindings.declare(queue, effective_arguments(queue, arguments or {}, options))

    def queue_bind(
        self, queue: str, exchange: Any = None, routing_key: str = "", arguments: Any = None, **_: Any
    ) -> None:
        warn_of_ignored(f"a binding of the queue {queue!r}", arguments)
        self._transport.declarations.follow_test()
        self.state.binding_declare(queue, exchange := exchange or "amq.direct", routing_key, arguments)
        if (kind := self.typeof(exchange)).type != "fanout":
            row = kind.prepare_bind(queue, exchange, routing_key, arguments)
            self._bindings.bind(queue, exchange, routing_key, row)

    def queue_unbind(self, queue: str, exchange: Any = None, routing_key: str = "", *_: Any, **__: Any) -> None:
        self.state.binding_delete(queue, exchange or "amq.direct", routing_key)
        self._bindings.unbind(queue, exchange or "amq.direct", routing_key)

    def queue_delete(self, queue: str, if_unused: bool = False, if_empty: bool = False, **_: Any) -> None:
        if not (if_empty and self._size(queue)):
            self.state.queue_bindings_delete(queue)
            self._bindings.forget(queue)
            if count := self._purge(queue):
                LOG.info("raftkv: the queue %r is deleted on request, with %d messages", queue, count)

    def get_table(self, exchange: str) -> list[tuple[Any, ...]]:
        restore_workers_bindings()
        return self._bindings.table(exchange)

    # ---- publishing --------------------------------------------------------------------------------------------------

    def _put(self, queue: str, message: dict[str, Any], **_: Any) -> None:
        self._transport.declarations.follow_test()
        declared = self._bindings.arguments(queue)
        # A task with `expires` stays, as with Redis: a worker has to mark it as revoked, or its caller waits for ever.
        own_ttl = None if "task" in message["headers"] else message["properties"].get("expiration")
        ttls = [max(float(ms) / 1000, 1) for ms in (own_ttl, declared.get("x-message-ttl")) if ms is not None]
        priority = self._priority(message, declared.get("x-max-priority"))
        expires = None if DEAD_LETTERS in declared else storable(min(ttls, default=None))
        self._broker.put(queue, message, priority=priority, expires=expires)

    def _priority(self, message: dict[str, Any], highest: int | None) -> int:
        """Convert a message's priority to that of a job. In a queue with `x-max-priority`, high numbers come first, as
        with RabbitMQ. In any other queue 0 comes first, as with Redis."""
        if highest:
            return max(0, min(int(message["properties"].get("priority") or 0), int(highest), 255))
        wanted = self._get_message_priority(message)
        return -max((step for step in self.priority_steps if step <= wanted), default=0)

    def _put_fanout(self, exchange: str, message: dict[str, Any], routing_key: str, **_: Any) -> None:
        self._broker.broadcast(exchange, message)

    # ---- consuming ---------------------------------------------------------------------------------------------------

    def basic_consume(self, queue: str, no_ack: bool, callback: Any, consumer_tag: str, **options: Any) -> None:
        become_worker()
        warn_of_ignored(f"a consumer of the queue {queue!r}", options.get("arguments"))
        self._use(queue)
        # Pass no_ack=True to the base class, since this class tracks acknowledgements itself.
        super().basic_consume(queue, True, callback, consumer_tag, **options)
        self._no_ack[queue] = no_ack
        self._start_consumer(consumer_tag, queue)

    def _start_consumer(self, consumer_tag: str, queue: str) -> None:
        receiver = self._transport.receiver
        stops = self._stops.setdefault(consumer_tag, [])
        exchanges = {binding.exchange for binding in self.state.queue_bindings(queue)}
        fanouts = {exchange for exchange in exchanges if self.typeof(exchange).type == "fanout"}
        for exchange in fanouts:
            watch = receiver.run(receiver.watch(exchange))
            stops.append(receiver.start(receiver.listen(queue, self._inbox, exchange, watch)))
        stops.append(self._bindings.keep(queue))
        self._queues_changed()

    def pause_consumers(self) -> None:
        """Stop the consumers, and give up the messages that the channel has received."""
        for stops in self._stops.values():
            while stops:
                stops.pop()()
        self._queues_changed()
        self._requeue([*self._inbox])
        self._unacked.clear()
        self._not_begun.clear()

    def resume_consumers(self) -> None:
        for consumer_tag, queue in self._tag_to_queue.items():
            self._start_consumer(consumer_tag, queue)

    def _use(self, queue: str) -> None:
        self._transport.follow_test()
        self._bindings.renew(queue)
        if DEAD_LETTERS in self._bindings.arguments(queue):
            self._dead_lettered.add(queue)

    def _queues_changed(self) -> None:
        """Stop taking jobs, because the set of consumed queues has changed. kombu adds and removes queues one by one,
        so taking resumes only at the next `deliver_one`."""
        while self._stop_taking:
            self._stop_taking.pop()()
        self._transport.receiver.wake_connection()

    def _begin_taking(self) -> None:
        receiver = self._transport.receiver
        strategy = self.queue_order_strategy
        queues = dict.fromkeys(sorted(self._active_queues) if strategy == "sorted" else self._active_queues)
        for no_ack in (False, True):
            if names := [name for name in queues if bool(self._no_ack[name]) == no_ack]:
                capacity = partial(self._inbox_capacity, names[0])
                taking = receiver.consume(names, strategy in ("priority", "sorted"), self._inbox, capacity)
                self._stop_taking.append(receiver.start(taking))

    def basic_cancel(self, consumer_tag: str) -> None:
        queue = self._tag_to_queue.get(consumer_tag)
        super().basic_cancel(consumer_tag)
        if self._transport.is_receiving:
            for stop in self._stops.pop(consumer_tag, []):
                stop()
            self._queues_changed()
            self._requeue([delivery for delivery in self._inbox.copy() if delivery.queue == queue])

    def basic_get(self, queue: str, no_ack: bool = False, **_: Any) -> Any:
        self._use(queue)
        receiver = self._transport.receiver
        if (delivery := receiver.run(receiver.get(queue))) is None:
            return None
        self._mark_delivered(delivery, no_ack)
        return self.Message(delivery.payload, channel=self)

    def basic_qos(self, prefetch_size: int = 0, prefetch_count: int = 0, apply_global: bool = False) -> None:
        self._prefetch = prefetch_count
        if self._transport.is_receiving:
            self._transport.receiver.wake_consumers()
            self._transport.receiver.wake_connection()

    def disable_prefetch(self, free_slots: Callable[[], int]) -> None:
        """Take a message only if the pool can run it at once. `free_slots` must be safe from any thread."""
        self._free_slots = free_slots

    def basic_ack(self, delivery_tag: str, multiple: bool = False) -> None:
        self._settle(delivery_tag, is_done=True)

    def basic_reject(self, delivery_tag: str, requeue: bool = False) -> None:
        if not requeue and delivery_tag in self._unacked and delivery_tag.rpartition("/")[0] in self._dead_lettered:
            self._transport.receiver.mark_dead_letter(delivery_tag)
        self._settle(delivery_tag, is_done=not requeue, count_attempt=delivery_tag not in self._not_begun)

    def note_unusable(self, delivery_tag: str, failure: BaseException) -> None:
        """Set the message aside with this reason when Celery discards it."""
        if delivery_tag in self._unacked:
            self._transport.receiver.mark_dead_letter(delivery_tag, failure)

    def note_waiting(self, delivery_tag: str, reporter: Reporter) -> None:
        """Record that Celery has received the task. From now on, `reporter` supplies the task's state for the reports
        to the leader."""
        if delivery_tag in self._unacked:
            self._not_begun.add(delivery_tag)
            self._transport.receiver.set_reporter(delivery_tag, reporter)

    def note_begun(self, delivery_tag: str) -> None:
        self._not_begun.discard(delivery_tag)

    def acknowledge_early(self, delivery_tag: str) -> Callable[[], None] | None:
        """Call `Receiver.acknowledge_early` for a task that begins. Celery's own acknowledgement then has no effect."""
        if delivery_tag not in self._unacked or not self._transport.is_receiving:
            return None
        self._unacked.discard(delivery_tag)
        note_end = self._transport.receiver.acknowledge_early(delivery_tag)
        if self._inbox:
            self._transport.receiver.wake_connection()
        return note_end

    def confirm(self, delivery_tag: str) -> bool:
        """Whether the message's task may begin (`Receiver.may_begin`). If not, it goes back to its queue."""
        queue, has_job, _ = delivery_tag.rpartition("/")
        if not has_job or self._no_ack.get(queue):  # a broadcast, or a message that has left its queue already
            return True
        if delivery_tag in self._unacked and self._transport.receiver.may_begin(delivery_tag):
            return True
        self._settle(delivery_tag, is_done=False, count_attempt=False)
        return False

    def _settle(self, tag: str, is_done: bool, count_attempt: bool = True) -> None:
        if tag in self._unacked and self._transport.is_receiving:
            self._unacked.discard(tag)
            self._not_begun.discard(tag)
            self._transport.receiver.settle(tag, is_done, count_attempt)
            if self._inbox:
                self._transport.receiver.wake_connection()

    def basic_recover(self, requeue: bool = False) -> None:
        for tag in list(self._unacked):
            self.basic_reject(tag, requeue=True)

    def close(self) -> None:
        super().close()
        self.basic_recover()

    def _prefetch_capacity(self, queue: str) -> float:
        capacity = self._prefetch - len(self._unacked) if self._prefetch and not self._no_ack[queue] else math.inf
        return capacity if self._free_slots is None else min(capacity, self._free_slots())

    def _inbox_capacity(self, queue: str) -> float:
        # Count the inbox first. Messages move from there to the unacknowledged ones, so this order misses none.
        waiting = len(self._inbox)
        # Without prefetching, the message that is on its way to Celery needs a slot too.
        extra = self._transport.receiver.extra_prefetch if self._free_slots is None else -self._is_delivering
        return min(self._prefetch_capacity(queue) + extra, _MAX_INBOX) - waiting

    def _mark_delivered(self, delivery: Delivery, no_ack: bool) -> None:
        if no_ack:
            self._transport.receiver.settle(delivery.tag, is_done=True)
        else:
            self._unacked.add(delivery.tag)

    def _requeue(self, deliveries: list[Delivery]) -> None:
        for delivery in deliveries:
            self._inbox.remove(delivery)
            self._transport.receiver.settle(delivery.tag, is_done=False, count_attempt=False)

    def deliver_one(self) -> bool:
        """Call the consumer of the oldest message that has arrived, unless the prefetch count is reached."""
        if self._active_queues and not self._stop_taking:
            self._begin_taking()
        while self._inbox and self._inbox[0].job and not self._transport.receiver.may_begin(self._inbox[0].tag):
            self._requeue([self._inbox[0]])
        if not self._inbox:
            if self._free_slots is not None:  # a slot may have become free
                self._transport.receiver.wake_consumers()
            return False
        delivery = self._inbox[0]
        if self._prefetch_capacity(delivery.queue) < 1:
            oldest = time.monotonic() - _INBOX_TIMEOUT_S
            self._requeue([each for each in self._inbox.copy() if each.job and each.arrived_at < oldest])
            return False
        self._mark_delivered(delivery, self._no_ack[delivery.queue])
        self._is_delivering = True
        self._inbox.popleft()
        # The receiver may be waiting because the inbox was full, or because it has just counted this delivery both in
        # the inbox and as unacknowledged.
        if not self._inbox:
            self._transport.receiver.wake_consumers()
        try:
            self._transport._deliver(delivery.payload, delivery.queue)
        finally:
            self._is_delivering = False
        return True


def _split_off_password(connection: Any) -> None:
    """Take the password out of the connection's URL, which `celery inspect stats` shows as the host name."""
    login, _, rest = connection.hostname.rpartition("@")
    if login.count(":") > 1:
        scheme, user, password = login.split(":", 2)
        connection.hostname = f"{scheme}:{user}@{rest}"
        connection.password = unquote(password)


class Transport(virtual.Transport):
    Channel = Channel
    driver_type = driver_name = "raftkv"
    can_parse_url = True
    connection_errors = (*virtual.Transport.connection_errors, Error)
    implements = virtual.Transport.implements.extend(
        asynchronous=True, exchange_type=frozenset(["direct", "topic", "fanout"])
    )

    def __init__(self, client: Any, **options: Any) -> None:
        super().__init__(client, **options)
        if len(client.alt) > 1:
            raise ValueError("give one URL, with commas between its further addresses: raftkv://a:1?members=b:2,c:3")
        _split_off_password(client)
        prefix = client.transport_options.get("key_prefix", "celery/")
        self.broker = Broker(client.hostname, options_of_broker(client), prefix)
        self.bindings = Bindings(self.broker)
        self.declarations = Declarations(self.broker.url, self.bindings, partial(bool, self._callbacks))
        client.declared_entities = self.declarations
        self._poll_s = _INBOX_TIMEOUT_S if FIXTURES.isolation is None else _TEST_POLL_S
        self.ttl = storable(client.transport_options.get("ttl", 10))
        limit = self._max_attempts = client.transport_options.get("max_attempts")
        if limit is not None and (type(limit) is not int or limit < 1):
            raise ValueError(f"the transport option max_attempts must be a whole number from 1 on, not {limit!r}")
        self._receiver: Receiver | None = None
        self._unregister_from_loop: Callable[[], object] = lambda: None

    @property
    def is_receiving(self) -> bool:
        return self._receiver is not None and not self._receiver.is_inherited

    @property
    def receiver(self) -> Receiver:
        if self._receiver is None or self._receiver.is_inherited:
            self._receiver = Receiver(self.broker, self.ttl, self._max_attempts)
        return self._receiver

    def follow_test(self) -> None:
        """Close the receiver if it is idle and uses another cluster than the current test does, so that a new one is
        created. A connection in Celery's pool outlives a test."""
        self.declarations.follow_test()
        if self.is_receiving and not self._callbacks and self.receiver.test != current_test(self.broker.url):
            self._close_receiver()

    def _move_consumers(self) -> None:
        """Under `raftkv_isolated`, let a worker that outlives a test consume from the current test's cluster."""
        while (test := current_test(self.broker.url)) != self.receiver.test:
            for channel in self.channels:
                channel.pause_consumers()
            self.receiver.switch_to(test)
            try:
                self.declarations.follow_test()
                for channel in self.channels:
                    channel.resume_consumers()
            except Error:
                if current_test(self.broker.url) == test:  # else that test has ended too
                    raise

    def driver_version(self) -> str:
        return __version__

    def as_uri(self, uri: str, include_password: bool = False, mask: str = "**") -> str:
        if not (password := self.broker.options.get("password")):
            return uri
        return uri.replace("@", f":{quote(str(password), safe='') if include_password else mask}@", 1)

    def establish_connection(self) -> Any:
        call(lambda: self.broker.client.exists(self.broker.prefix))
        self.broker.warn_of_eviction()
        return super().establish_connection()

    def close_connection(self, connection: Any) -> None:
        super().close_connection(connection)
        if self.is_receiving:
            self._close_receiver()

    def _close_receiver(self) -> None:
        self._unregister_from_loop()
        self.receiver.close()
        self._receiver = None

    def _deliver_one(self) -> bool:
        if FIXTURES.isolation is not None:
            self._move_consumers()
        receiver = self.receiver
        if failure := receiver.failure:
            receiver.failure = None
            raise failure
        return any(channel.deliver_one() for channel in self.channels)

    def drain_events(self, connection: Any, timeout: float | None = None) -> None:
        until = time.monotonic() + (math.inf if timeout is None else timeout)
        with selectors.DefaultSelector() as selector:
            selector.register(self.receiver.wakeup_socket, selectors.EVENT_READ)
            while not self._deliver_one():
                if (left := until - time.monotonic()) <= 0:
                    raise TimeoutError
                if selector.select(min(left, self._poll_s)):
                    self.receiver.clear_wakeup()

    def register_with_event_loop(self, connection: Any, loop: Any) -> None:
        receiver = self.receiver

        def deliver() -> None:
            receiver.clear_wakeup()
            # The pool `solo` runs each task within this call, and acknowledges it only after the return to the loop.
            until = time.monotonic() + 0.01
            while time.monotonic() < until:
                if not self._deliver_one():
                    return
            receiver.wake_connection()  # deliver the remaining messages after the loop's other work

        loop.add_reader(receiver.wakeup_socket, deliver)
        timer = loop.call_repeatedly(self._poll_s, receiver.wake_connection)
        self._unregister_from_loop = lambda: (timer.cancel(), loop.remove(receiver.wakeup_socket))
