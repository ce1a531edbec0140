"""The broker's keys, and how a message gets there. Under the prefix `celery/`:

queues/<name>               a work queue; an unacknowledged message is a held job
applications/...            see applications.py
broadcasts/<exchange>       the last message of a fanout exchange, which its consumers watch
bindings/...                see bindings.py
owners/<queue>              see redis_settings.py
pieces/<queue>/<job id>/    a large message (pieces.py); a broadcast has no queue
sent/<hash>                 shows that a task has sent its retry or its successor
"""

import hashlib
import time
from collections.abc import Mapping
from contextlib import suppress
from dataclasses import dataclass, field
from functools import partial
from typing import Any, Final
from urllib.parse import quote
from uuid import uuid4

from celery import current_app
from click import get_current_context
from kombu.exceptions import OperationalError
from kombu.utils import json

from raftkv import Absent, Client, Error, OutcomeUnknown, Put, Queue
from raftkv.client.internal import (
    StartedJob,
    cancel_all,
    counting,
    first_id,
    new_thread,
    remove_finished,
    run_on_store,
    touch_lease,
)
from raftkv.contrib.celery import pieces
from raftkv.contrib.celery.calls import UNSTORED, Purpose, await_client, call, write
from raftkv.contrib.common import PAUSE_S, retry_while_refused
from raftkv.contrib.eviction import warn_of_eviction

LARGE: Final = "/large"
"""The suffix of the key for the pointer to a large broadcast."""
RAW: Final = bytes, bytes
"""The codec of jobs."""
_UNCLAIMED_S: Final = 3600
"""If a sender dies before it has put the job, the pieces of its message expire after this time."""
_SENT_S: Final = 300
"""A task that runs again within this time does not send its retry or its successor again. The time of an outage is not
counted."""


@dataclass(frozen=True)
class Broker:
    url: str
    options: Mapping[str, Any] = field(repr=False)
    """The client's options for TLS and the login."""
    prefix: str

    @property
    def client(self) -> Client:
        # Do not share the result backend's client, whose large results would delay the acknowledgements.
        return await_client(self.url, self.options, role="broker")

    def queue_key(self, name: str) -> str:
        return f"{self.prefix}queues/{name}"

    def broadcast_key(self, exchange: str) -> str:
        return f"{self.prefix}broadcasts/{exchange}"

    def pieces_of(self, queue: str) -> bytes:
        return f"{self.prefix}pieces/{quote(queue, safe='')}/".encode()

    def queue(self, name: str) -> Queue[bytes]:
        return self.client.queue(self.queue_key(name), RAW)

    def put(self, name: str, message: dict[str, Any], **options: Any) -> None:
        """Put a message into the queue `name`. `options` are the job's `priority` and `expires`."""
        # Keep the job's id in the properties. kombu passes the same properties again when it retries, so a put with an
        # unknown outcome does not create a second job.
        properties = dict(message["properties"])
        id = message["properties"]["raftkv_id"] = properties.pop("raftkv_id", None) or uuid4().hex
        value = json.dumps({**message, "properties": properties}).encode()
        client = self.client
        queue = self.queue(name)
        prefix = self.pieces_of(name)
        sent = self._sent_key(name, message)

        def put(reserve: int, began: float, data: bytes) -> None:
            if piece_name := pieces.name_of(data):
                client.transaction(then=queue.putting(data, id=piece_name, **options), reserve=reserve)
                if not options["expires"]:
                    for key in pieces.keys(prefix, data):
                        client.expire(key, None)
                    if time.time() - began > _UNCLAIMED_S:
                        raise OutcomeUnknown("a large message may have expired while it was sent", "DEADLINE_EXCEEDED")
            elif sent and len(data) <= 1 << 20:  # a higher MAX_VALUE_BYTES does not apply to transactions
                job = queue.putting(data, id=id, **options)
                lease = run_on_store(client, touch_lease, f"{self.prefix}sent/{int(time.time())}", _SENT_S)
                client.transaction(Absent(sent), [Put(sent, "", lease), job], reserve=reserve)
            elif reserve:
                client.transaction(then=queue.putting(data, id=id, **options), reserve=reserve)
            else:
                queue.put(data, id=id, **options)

        def attempt(reserve: int) -> None:
            ttl = options["expires"] or _UNCLAIMED_S
            pieces.store(client, prefix, value, _size(message), ttl, reserve, partial(put, reserve, time.time()))

        write(_purpose(message), attempt)
        self.warn_of_eviction()

    def warn_of_eviction(self) -> None:
        warn_of_eviction(self.client, self.prefix, "queues/", "bindings/", "pieces/", "sent/")

    def broadcast(self, exchange: str, message: dict[str, Any]) -> None:
        client = self.client
        key = self.broadcast_key(exchange)
        value = json.dumps(message).encode()

        def put(reserve: int, data: bytes) -> None:
            client.transaction(then=Put(key + LARGE if pieces.name_of(data) else key, data), reserve=reserve)

        def attempt(reserve: int) -> None:
            pieces.store(client, self.pieces_of(""), value, _size(message), 60, reserve, partial(put, reserve))

        write(_purpose(message), attempt)

    def purge(self, name: str) -> int:
        with counting(f"messages purged from {name}", is_wanted=_runs_purge_command()) as progress:
            cancelled: int = call(run_on_store, self.client, cancel_all, self.queue_key(name).encode(), progress)
        return cancelled

    def remove_in_background(self, job: StartedJob, task_id: str | None) -> None:
        """Remove the job of a task that has ended, and whose connection is closed."""

        def remove() -> None:
            while task_id in UNSTORED.task_ids:  # if the worker dies without a stored result, the job must stay
                time.sleep(PAUSE_S)
            with suppress(Error, OperationalError):  # the job stays among the failed ones
                retry_while_refused(lambda: run_on_store(self.client, remove_finished, job))

        new_thread("raftkv-celery-finish", remove).start()

    def _sent_key(self, queue: str, message: dict[str, Any]) -> str | None:
        """If the running task sends its own retry or its successor, return a key that is the same in each run of the
        task. Return None for any other message.

        A task that runs again, because its worker has died, would otherwise send this message again, and the whole rest
        of its chain would run twice.
        """
        if not (task := current_app.current_worker_task):
            return None
        request = task.request
        headers = message["headers"]
        with suppress(AttributeError, LookupError, TypeError):  # the task has no job, or the message is no task
            successors = filter(None, [*request.raftkv_next, *(request.callbacks or []), request.chord])
            is_retry = (headers["id"], headers["retries"]) == (request.id, request.retries + 1)
            if is_retry or headers["id"] in [each["options"].get("task_id") for each in successors]:
                identity = repr((first_id(request.properties["delivery_tag"]), headers["id"], queue))
                return f"{self.prefix}sent/{hashlib.sha256(identity.encode()).hexdigest()[:32]}"
        return None


def note_next_task(task: Any, **_: object) -> None:
    """Remember the next task of the chain for `_sent_key`. Older releases of Celery remove that task from the chain
    before they send it."""
    task.request.raftkv_next = (task.request.chain or [])[-1:]


def _size(message: dict[str, Any]) -> int:
    """The size of the body before kombu has encoded it."""
    size = len(message["body"])
    return size * 3 // 4 if message["properties"].get("body_encoding") == "base64" else size


def _purpose(message: dict[str, Any]) -> Purpose:
    if (message["properties"]["delivery_info"].get("exchange") or "").endswith(".pidbox"):
        return Purpose.CONTROL
    is_event = message["headers"].keys() == {"hostname"} and message["properties"].get("delivery_mode") == 1
    return Purpose.PROGRESS if is_event else Purpose.WORK


def _runs_purge_command() -> bool:
    """Whether this program is `celery purge`. Only that command may show progress on the terminal."""
    context = get_current_context(silent=True)
    return context is not None and context.command.name == "purge"
