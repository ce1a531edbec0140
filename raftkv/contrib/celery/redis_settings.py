"""Warns of settings for Redis that have no effect, where that would mix two applications or expose their data."""

from __future__ import annotations

from collections.abc import Mapping
from functools import cache
from typing import Any

from raftkv.contrib.common import LOG


def warn_of_redis_settings(transport_options: Mapping[str, Any], use_ssl: object) -> None:
    if transport_options.get("global_keyprefix"):
        _warn_once("the transport option global_keyprefix has no effect: give each application its own key_prefix")
    if use_ssl:
        _warn_once("broker_use_ssl and redis_backend_use_ssl have no effect: for TLS, add ?tls=true or ?ca= to the URL")


@cache
def _warn_once(text: str) -> None:
    LOG.warning("raftkv: %s", text)
