"""Warns of settings for Redis that have no effect, where that would mix two applications or expose their data."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

from raftkv.contrib.celery.broker import Broker
from raftkv.contrib.celery.calls import Purpose, call, write
from raftkv.contrib.common import warn_once


def warn_of_redis_settings(transport_options: Mapping[str, Any], use_ssl: object) -> None:
    if transport_options.get("global_keyprefix"):
        warn_once("the transport option global_keyprefix has no effect: give each application its own key_prefix")
    if use_ssl:
        warn_once("broker_use_ssl and redis_backend_use_ssl have no effect: for TLS, add ?tls=true or ?ca= to the URL")


def claim_queue(broker: Broker, queue: str, global_keyprefix: str) -> None:
    """Record that the application with this `global_keyprefix` uses the queue. Raises ValueError if one with another
    prefix does: Redis kept the two apart, but here they would take and discard each other's tasks. `global_keyprefix`
    can't become part of the keys: 1.1.0 ignored it, so the tasks that are queued at an upgrade would stay behind."""
    key = f"{broker.prefix}owners/{queue}"
    write(Purpose.PROGRESS, lambda _: broker.client.set_if_absent(key, global_keyprefix))
    if call(broker.client.get, key) not in (None, global_keyprefix.encode()):
        raise ValueError(
            f"an application with another global_keyprefix uses the queue {queue!r}, and raftkv ignores that option: "
            "rename it to key_prefix in the transport options of the broker and of the result backend"
        )
