"""Celery's broker: a transport of kombu.

Under the prefix `celery/`, a queue is the work queue `queues/<name>`, and an unacknowledged message is a held job. A
fanout exchange is the key `broadcasts/<name>`, which its consumers watch. The other exchanges have a key for each
binding under `bindings/<name>/`. A queue that expires (replies, events) also has a key with a time to live there, which
its consumer renews; a publisher that misses this key deletes the queue.
"""

from __future__ import annotations

import math
import selectors
import time
from collections import deque
from collections.abc import Callable
from functools import partial
from typing import Any, Final
from urllib.parse import quote, unquote
from uuid import uuid4

from kombu.transport import virtual
from kombu.transport.base import to_rabbitmq_queue_arguments
from kombu.utils import json

from raftkv import Absent, AsyncClient, Client, Delete, Error, Put, Queue, __version__
from raftkv.contrib.celery.calls import call
from raftkv.contrib.celery.receiver import Delivery, Receiver
from raftkv.contrib.common import shared_client

_ALIVE: Final = b"/alive"
_MOST_UNDELIVERED: Final = 64
_UNDELIVERED_S: Final = 1.0
"""A worker with several queues or quick tasks may get more jobs than it has room for. It gives them back after this
time."""


class Channel(virtual.Channel):
    supports_fanout = True
    do_restore = False  # a job stays in its queue until it is acknowledged

    def __init__(self, connection: Transport, **options: Any) -> None:
        super().__init__(connection, **options)
        self._transport = connection
        self._inbox: deque[Delivery] = deque()
        self._unacked: set[str] = set()
        self._no_ack: dict[str, bool] = {}
        self._stops: dict[str, list[Callable[[], None]]] = {}
        self._prefetch = 0

    # ---- queues and bindings -----------------------------------------------------------------------------------------

    def _queue(self, name: str) -> Queue[str]:
        return self._transport.store.queue(f"{self._transport.prefix}queues/{name}", "text")

    def _size(self, queue: str) -> int:
        return call(self._queue(queue).stats).waiting

    def _purge(self, queue: str) -> int:
        return call(self._queue(queue).clear)

    def prepare_queue_arguments(self, arguments: Any, **options: Any) -> Any:
        return to_rabbitmq_queue_arguments(arguments, **options)

    def _new_queue(self, queue: str, arguments: Any = None, **_: Any) -> None:
        if expires_ms := (arguments or {}).get("x-expires"):
            self._transport.expiries[queue] = expires_ms / 1000

    def _bindings(self, exchange: str) -> str:
        return f"{self._transport.prefix}bindings/{quote(exchange, safe='')}/"

    def _binding(self, queue: str, exchange: str, routing_key: str) -> bytes:
        return f"{self._bindings(exchange)}{quote(queue, safe='')}/{quote(routing_key or '', safe='')}".encode()

    def _binding_puts(self, queue: str) -> list[Put]:
        puts, ttl = [], self._transport.expiries.get(queue)
        for exchange, routing_key, arguments in list(self.state.queue_bindings(queue)):
            if (kind := self.typeof(exchange)).type != "fanout":
                key = self._binding(queue, exchange, routing_key)
                puts.append(Put(key, json.dumps([*kind.prepare_bind(queue, exchange, routing_key, arguments), ttl])))
                puts += [Put(key + _ALIVE, "", ttl=ttl)] if ttl else []
        return puts

    def queue_bind(
        self, queue: str, exchange: Any = None, routing_key: str = "", arguments: Any = None, **_: Any
    ) -> None:
        self.state.binding_declare(queue, exchange or "amq.direct", routing_key, arguments)
        if puts := self._binding_puts(queue):
            call(self._transport.store.transaction, then=puts)

    def queue_unbind(self, queue: str, exchange: Any = None, routing_key: str = "", *_: Any, **__: Any) -> None:
        self.state.binding_delete(queue, exchange or "amq.direct", routing_key)
        call(self._transport.store.delete, self._binding(queue, exchange or "amq.direct", routing_key))

    def queue_delete(self, queue: str, if_unused: bool = False, if_empty: bool = False, **_: Any) -> None:
        if not (if_empty and self._size(queue)):
            for exchange, routing_key, _arguments in list(self.state.queue_bindings(queue)):
                self.queue_unbind(queue, exchange, routing_key)
            self.state.queue_bindings_delete(queue)
            self._transport.expiries.pop(queue, None)
            self._purge(queue)

    def get_table(self, exchange: str) -> list[tuple[str, str, str]]:
        table, store = [], self._transport.store
        found = {entry.key: entry.value for entry in call(store.range, prefix=self._bindings(exchange))}
        for key in filter(found.get, found):
            routing_key, pattern, queue, ttl = json.loads(found[key])
            if not ttl or key + _ALIVE in found:
                table.append((routing_key, pattern, queue))
            elif call(store.transaction, Absent(key + _ALIVE), Delete(key)):
                self._purge(queue)
        return table

    # ---- publishing --------------------------------------------------------------------------------------------------

    def _put(self, queue: str, message: dict[str, Any], **_: Any) -> None:
        # kombu passes the same properties again when it retries, so a put with an unknown outcome is not doubled.
        properties = dict(message["properties"])
        id = message["properties"]["raftkv_id"] = properties.pop("raftkv_id", None) or uuid4().hex
        call(self._queue(queue).put, json.dumps({**message, "properties": properties}), id=id)

    def _put_fanout(self, exchange: str, message: dict[str, Any], routing_key: str, **_: Any) -> None:
        call(self._transport.store.set, f"{self._transport.prefix}broadcasts/{exchange}", json.dumps(message))

    # ---- consuming ---------------------------------------------------------------------------------------------------

    def basic_consume(self, queue: str, no_ack: bool, callback: Any, consumer_tag: str, **options: Any) -> None:
        receiver = self._transport.receiver
        super().basic_consume(queue, True, callback, consumer_tag, **options)  # this class tracks acknowledgements
        self._no_ack[queue], stops = no_ack, self._stops.setdefault(consumer_tag, [])
        exchanges = {binding.exchange for binding in self.state.queue_bindings(queue)}
        fanouts = {exchange for exchange in exchanges if self.typeof(exchange).type == "fanout"}
        for exchange in fanouts:
            watch = receiver.run(receiver.watch(exchange))
            stops.append(receiver.start(receiver.listen(queue, self._inbox, exchange, watch)))
        stops.append(receiver.start(receiver.consume(queue, self._inbox, partial(self._room_to_take, queue))))
        if (ttl := self._transport.expiries.get(queue)) and (puts := self._binding_puts(queue)):
            stops.append(receiver.start(receiver.repeat(lambda client: client.transaction(then=puts), ttl / 3)))

    def basic_cancel(self, consumer_tag: str) -> None:
        queue = self._tag_to_queue.get(consumer_tag)
        super().basic_cancel(consumer_tag)
        if self._transport.is_receiving:
            for stop in self._stops.pop(consumer_tag, []):
                stop()
            self._give_back([delivery for delivery in self._inbox.copy() if delivery.queue == queue])

    def basic_get(self, queue: str, no_ack: bool = False, **_: Any) -> Any:
        receiver = self._transport.receiver
        if (delivery := receiver.run(receiver.get(queue))) is None:
            return None
        self._hand_over(delivery, no_ack)
        return self.Message(delivery.payload, channel=self)

    def basic_qos(self, prefetch_size: int = 0, prefetch_count: int = 0, apply_global: bool = False) -> None:
        self._prefetch = prefetch_count
        if self._transport.is_receiving:
            self._transport.receiver.made_room()
            self._transport.receiver.ring()

    def basic_ack(self, delivery_tag: str, multiple: bool = False) -> None:
        self.basic_reject(delivery_tag)

    def basic_reject(self, delivery_tag: str, requeue: bool = False) -> None:
        if delivery_tag in self._unacked and self._transport.is_receiving:
            self._unacked.discard(delivery_tag)
            self._transport.receiver.settle(delivery_tag, is_done=not requeue)
            if self._inbox:
                self._transport.receiver.ring()

    def basic_recover(self, requeue: bool = False) -> None:
        for tag in list(self._unacked):
            self.basic_reject(tag, requeue=True)

    def close(self) -> None:
        super().close()
        self.basic_recover()

    def _room(self, queue: str) -> float:
        return self._prefetch - len(self._unacked) if self._prefetch and not self._no_ack[queue] else math.inf

    def _room_to_take(self, queue: str) -> float:
        return min(self._room(queue) + self._transport.receiver.ahead, _MOST_UNDELIVERED) - len(self._inbox)

    def _hand_over(self, delivery: Delivery, no_ack: bool) -> None:
        if no_ack:
            self._transport.receiver.settle(delivery.tag, is_done=True)
        else:
            self._unacked.add(delivery.tag)

    def _give_back(self, deliveries: list[Delivery]) -> None:
        for delivery in deliveries:
            self._inbox.remove(delivery)
            self._transport.receiver.settle(delivery.tag, is_done=False, count_attempt=False)

    def deliver_one(self) -> bool:
        """Call the consumer of the oldest message that has arrived, if there is room for it."""
        if not self._inbox:
            return False
        delivery = self._inbox[0]
        if self._room(delivery.queue) < 1:
            oldest = time.monotonic() - _UNDELIVERED_S
            self._give_back([each for each in self._inbox.copy() if each.job and each.arrived_at < oldest])
            return False
        self._hand_over(delivery, self._no_ack[delivery.queue])
        self._inbox.popleft()
        if not self._inbox:  # the receiver may have counted the delivery twice, or have waited for an empty inbox
            self._transport.receiver.made_room()
        self._transport._deliver(delivery.payload, delivery.queue)
        return True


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
            raise ValueError("give one URL, with commas between its addresses: raftkv://host1:50051,host2:50051")
        login, _, rest = client.hostname.rpartition("@")
        if login.count(":") > 1:  # `celery inspect stats` shows the host name, but not the password
            scheme, user, password = login.split(":", 2)
            client.hostname, client.password = f"{scheme}:{user}@{rest}", unquote(password)
        self._url, self._password = client.hostname, client.password
        self.prefix: str = client.transport_options.get("key_prefix", "celery/")
        self._ttl = client.transport_options.get("ttl", 10)
        self.expiries: dict[str, float] = {}
        """After how many seconds without a consumer a queue is deleted."""
        self._receiver: Receiver | None = None
        self._leave_loop: Callable[[], object] = lambda: None

    @property
    def store(self) -> Client:
        return shared_client(self._url, password=self._password)

    @property
    def is_receiving(self) -> bool:
        return self._receiver is not None and not self._receiver.is_inherited

    @property
    def receiver(self) -> Receiver:
        if self._receiver is None or self._receiver.is_inherited:
            self._receiver = Receiver(AsyncClient(self._url, password=self._password), self.prefix, self._ttl)
        return self._receiver

    def driver_version(self) -> str:
        return __version__

    def as_uri(self, uri: str, include_password: bool = False, mask: str = "**") -> str:
        if not self._password:
            return uri
        return uri.replace("@", f":{quote(self._password, safe='') if include_password else mask}@", 1)

    def establish_connection(self) -> Any:
        call(lambda: self.store.exists(self.prefix))
        return super().establish_connection()

    def close_connection(self, connection: Any) -> None:
        super().close_connection(connection)
        if self.is_receiving:
            self._leave_loop()
            self.receiver.close()
            self._receiver = None

    def _deliver_one(self) -> bool:
        receiver = self.receiver
        if failure := receiver.failure:
            receiver.failure = None
            raise failure
        return any(channel.deliver_one() for channel in self.channels)

    def drain_events(self, connection: Any, timeout: float | None = None) -> None:
        until = time.monotonic() + (math.inf if timeout is None else timeout)
        with selectors.DefaultSelector() as selector:
            selector.register(self.receiver.bell, selectors.EVENT_READ)
            while not self._deliver_one():
                if (left := until - time.monotonic()) <= 0:
                    raise TimeoutError
                if selector.select(min(left, _UNDELIVERED_S)):
                    self.receiver.silence()

    def register_with_event_loop(self, connection: Any, loop: Any) -> None:
        receiver = self.receiver

        def deliver() -> None:
            receiver.silence()
            for _ in range(_MOST_UNDELIVERED):
                if not self._deliver_one():
                    return
            receiver.ring()  # the rest follows after the loop's other work

        loop.add_reader(receiver.bell, deliver)
        timer = loop.call_repeatedly(_UNDELIVERED_S, receiver.ring)
        self._leave_loop = lambda: (timer.cancel(), loop.remove(receiver.bell))
