"""The adapters for Celery, Django and `limits`. Their workers' calls are made in this process."""

import threading
from functools import cache
from typing import Any, Final
from uuid import uuid4

import django
from celery import Celery
from celery.app.task import Context
from django.conf import settings
from django.core.cache import caches

import raftkv.contrib.celery  # noqa: F401 (registers the scheme raftkv://)
from benchmarks.full_store.shop import Call, Shop, Table
from raftkv.contrib.limits import Storage


@cache
def _celery(shop: Shop) -> Celery:
    app = shop.stack.enter_context(Celery("shop", broker=shop.url, backend=shop.url))
    app.conf.broker_transport_options = {"key_prefix": "shop/celery/"}
    app.conf.result_backend_transport_options = {"key_prefix": "shop/celery/"}
    return app


@cache
def _channel(shop: Shop) -> Any:
    return shop.stack.enter_context(_celery(shop).connection()).default_channel


def _celery_task(shop: Shop) -> None:
    app = _celery(shop)
    result = app.send_task("work")
    message = _channel(shop).basic_get("celery")
    app.backend.mark_as_done(result.id, 1)
    message.ack()
    result.get()
    result.forget()


def _chord(shop: Shop) -> None:
    app, group = _celery(shop), uuid4().hex
    body = app.signature("work")
    app.backend.set_chord_size(group, 2)
    for index in range(2):
        part = Context(id=uuid4().hex, group=group, group_index=index, chord=body)
        app.backend.mark_as_done(part.id, 1, part)
    _channel(shop).basic_get("celery").ack()


@cache
def _set_up_django(shop: Shop) -> None:
    def backend(name: str, prefix: str) -> dict[str, object]:
        return {"BACKEND": f"raftkv.contrib.django.{name}", "LOCATION": shop.url, "OPTIONS": {"key_prefix": prefix}}

    settings.configure(
        SECRET_KEY="benchmark",
        CACHES={"default": backend("Cache", "shop/sessions/"), "small": backend("Cache", "shop/cache/")},
        TASKS={"default": backend("TaskBackend", "shop/tasks/")},
    )
    django.setup()


def _cache(shop: Shop, alias: str = "default") -> Any:
    _set_up_django(shop)
    return caches[alias]


def _session(shop: Shop) -> None:
    _set_up_django(shop)
    from raftkv.contrib.django.sessions import SessionStore

    session = SessionStore()
    session["user"] = 1
    session.save()
    SessionStore(session.session_key).load()
    session.flush()


def _django_task(shop: Shop) -> None:
    _set_up_django(shop)
    from benchmarks.full_store.django_task import double

    result, stop = double.enqueue(1), threading.Event()
    double.get_backend().work("default", stop, after_task=stop.set)
    result.refresh()


@cache
def _limits(shop: Shop) -> Storage:
    return Storage(shop.url, key_prefix="shop/limits/")


_SMALL: Final[dict[str, Call]] = {
    "Celery: a task and its result": _celery_task,
    "Celery: a chord of two": _chord,
    "Celery: the length of a queue": lambda shop: _channel(shop).queue_declare("celery"),
    "Celery: a broadcast": lambda shop: _celery(shop).control.revoke(uuid4().hex),
    "Celery: purge of one task": lambda shop: (_celery(shop).send_task("work"), _channel(shop).queue_purge("celery")),
    "Cache.set": lambda shop: _cache(shop).set("a", 1),
    "Cache.get": lambda shop: _cache(shop).get("a"),
    "Cache.has_key": lambda shop: _cache(shop).has_key("a"),
    "Cache.touch": lambda shop: _cache(shop).touch("a"),
    "Cache.set_if_exists": lambda shop: _cache(shop).set_if_exists("a", 1),
    "Cache.incr": lambda shop: (_cache(shop).set("a", 1), _cache(shop).incr("a")),
    "Cache.add, Cache.delete": lambda shop: (_cache(shop).add("b", 1), _cache(shop).delete("b")),
    "Cache.get_or_set": lambda shop: (_cache(shop).get_or_set("b", "page"), _cache(shop).delete("b")),
    "Cache.get_many": lambda shop: _cache(shop).get_many(["a", "b"]),
    "Cache.set_many, Cache.delete_many": lambda shop: (
        _cache(shop).set_many({"b": 1, "c": 1}),
        _cache(shop).delete_many(["b", "c"]),
    ),
    "Cache.clear: one key": lambda shop: (_cache(shop, "small").set("a", 1), _cache(shop, "small").clear()),
    "Django: a session": _session,
    "Django: a task and its result": _django_task,
    "Storage.incr": lambda shop: _limits(shop).incr("a", 60),
    "Storage.get, Storage.get_expiry": lambda shop: (_limits(shop).get("a"), _limits(shop).get_expiry("a")),
    "Storage.check": lambda shop: _limits(shop).check(),
    "Storage.acquire_entry, Storage.get_moving_window": lambda shop: _limits(shop).acquire_entry("a", 100, 60),
    "Storage.acquire_sliding_window_entry": lambda shop: _limits(shop).acquire_sliding_window_entry("a", 100, 60),
    "Storage.get_sliding_window": lambda shop: _limits(shop).get_sliding_window("a", 60),
    "Storage.clear_sliding_window": lambda shop: _limits(shop).clear_sliding_window("a", 60),
    "Storage.clear": lambda shop: _limits(shop).clear("a"),
    "Storage.reset: one limit": lambda shop: (_limits(shop).incr("a", 60), _limits(shop).reset()),
}
TABLE: Final = Table("adapter", _SMALL, {}, {"Cache.get_backend_timeout": "sends no request"})
