"""Converts Celery's settings for Redis or RabbitMQ that ask for TLS or a login, and warns of those without effect."""

from collections.abc import Mapping
from typing import Any, Final

from raftkv import Error
from raftkv.client.internal import checked_addresses
from raftkv.contrib.celery.broker import Broker
from raftkv.contrib.celery.calls import Purpose, call, write
from raftkv.contrib.common import warn_once
from raftkv.contrib.settings import read_location, security_options

_WITH_PASSWORD: Final = "", "PLAIN", "AMQPLAIN"
"""The values of broker_login_method that log in with a user and a password, if there are any."""


def options_of_broker(connection: Any) -> dict[str, Any]:
    """Return the client's options for a connection of kombu."""
    method = str(connection.login_method or "").upper()
    if method not in (*_WITH_PASSWORD, "EXTERNAL"):
        raise ValueError("remove broker_login_method: a client of raftkv logs in with a password or a certificate")
    # kombu 5.6.0, which Celery 5.6 allows, lacks this attribute.
    provider = getattr(connection, "credential_provider", None)
    login = {"user": connection.userid, "password": connection.password, "credential_provider": provider}
    return _options(connection.transport_options, connection.ssl or method == "EXTERNAL", login)


def options_of_backend(url: str | None, conf: Any) -> dict[str, Any]:
    """Return the client's options for the result backend with this URL and these settings of Celery."""
    use_ssl = conf.get("redis_backend_use_ssl")
    # Otherwise the backend would send the password to the broker's cluster in clear text.
    if not use_ssl and conf.broker_use_ssl and _members(url) & _members(conf.broker_write_url):
        use_ssl = conf.broker_use_ssl
    login = {
        "user": conf.get("redis_username"),
        "password": conf.get("redis_password"),
        "credential_provider": conf.get("redis_backend_credential_provider"),
    }
    return _options(conf.result_backend_transport_options, use_ssl, login)


def _options(transport_options: Mapping[str, Any], use_ssl: object, login: Mapping[str, Any]) -> dict[str, Any]:
    if transport_options.get("global_keyprefix"):
        warn_once("the transport option global_keyprefix has no effect: give each application its own key_prefix")
    options = security_options(transport_options) | {name: value for name, value in login.items() if value}
    if isinstance(use_ssl, Mapping):  # the names for RabbitMQ are those for Redis without their prefix
        options |= {f"ssl_{name.removeprefix('ssl_')}": value for name, value in use_ssl.items() if name != "ssl"}
    return options | {"ssl": True} if use_ssl else options


def _members(url: str | None) -> set[str]:
    """Return the addresses in a URL of raftkv, or a placeholder if it names none. The set is empty for other URLs."""
    try:
        location, _ = read_location(url)
        return {*checked_addresses(location)[0]} or {"default"} if location else set()
    except Error:
        return set()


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
