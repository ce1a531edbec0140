"""Turns a framework's settings, also in the forms that are usual for Redis, into the arguments of `Client`.

No message quotes a URL or the value of an option, since either may hold a password.
"""

import inspect
import logging
import re
from collections.abc import Iterable, Mapping
from pathlib import Path
from typing import Any, Final

from raftkv import Client, WrongValue

type Location = str | Iterable[str] | None
LOG: Final = logging.getLogger("raftkv.contrib")

_OPTIONS: Final = sorted({*inspect.signature(Client).parameters, "password_file"} - {"addresses"})
_NAMES_IN_REDIS: Final = {
    "username": "user",
    "socket_timeout": "timeout",
    "ssl": "tls",
    "ssl_ca_certs": "ca",
    "ssl_certfile": "cert",
    "ssl_keyfile": "key",
}
_OF_SECURITY: Final = re.compile(
    r"(ssl|tls)(_.*)?|ca|cert|key|profile|user(name)?|password(_file)?|credential_provider"
)
"""Matches the names of the options that ask for TLS or a login. None of them may be ignored."""
_OF_VERIFICATION: Final = "ssl_cert_reqs", "ssl_check_hostname", "ssl_server_hostname"
"""With any value, these options only ask for TLS: the client always verifies the nodes' certificates."""
_NESTED: Final = "connection_pool_kwargs", "redis_client_kwargs"
"""The options in which django-redis takes further ones."""
_NO_DATABASES: Final = "raftkv has no numbered databases, so give each application its own KEY_PREFIX or key_prefix"
_ADVICE: Final = {
    "db": _NO_DATABASES,
    "socket_connect_timeout": "the option timeout limits a whole call, including the connection",
    **dict.fromkeys(["max_entries", "cull_frequency"], "the option MAX_BYTES limits the size of a cache"),
}
_BETWEEN_URLS: Final = re.compile(r"[,;]\s*(?=raftkv://)", re.IGNORECASE)
_URL: Final = re.compile(r"(?:raftkv://)?(.*@)?([^?]*?)(?:/(\d+))?/*(\?.*)?", re.IGNORECASE | re.DOTALL)
"""Splits a URL into login, addresses, database and options. `Client` checks these parts."""


def client_settings(location: Location, options: Mapping[str, Any]) -> tuple[str | None, dict[str, Any]]:
    """Return the addresses or the URL, and the other arguments of a client. Raises WrongValue."""
    addresses, in_url = read_location(location)
    options = _unnested(options)
    arguments: dict[str, Any] = {}
    asks_for_tls = False
    for given in sorted(options, key=lambda name: not name.islower()):
        name, value = _NAMES_IN_REDIS.get(given.lower(), given.lower()), options[given]
        if name in _OF_VERIFICATION or (name == "tls" and value):
            asks_for_tls = True
            continue
        is_unset = (value is None and name != "timeout") or (value == "" and not given.islower())
        if is_unset or (name == "db" and str(value) == "0"):
            continue
        if name not in _OPTIONS:
            advice = _ADVICE.get(name, f"the client's options are {', '.join(_OPTIONS)}")
            if value and _OF_SECURITY.fullmatch(name):
                raise WrongValue(f"replace the option {given}, which asks for TLS or a login: {advice}")
            if given.islower():
                raise WrongValue(f"remove the option {given}: {advice}")
            LOG.warning("raftkv: the option %s has no effect, and can be removed: %s", given, advice)
            continue
        if name == "password_file":
            name, value = "password", Path(str(value))
        if name in in_url or arguments.setdefault(name, value) != value:
            LOG.warning("raftkv: the option %s has no effect, since the URL or another option sets %s", given, name)
    if asks_for_tls:
        if re.search(r"[?&]tls=(false|0)(&|$)", addresses or "", re.IGNORECASE):
            raise WrongValue("an option asks for TLS, but the URL has tls=false: remove one of them")
        arguments["tls"] = True
    return addresses, arguments


def security_options(options: Mapping[str, Any]) -> dict[str, Any]:
    """Return those of a Redis connection's options that ask for TLS or a login."""
    found = {name: value for name, value in options.items() if _OF_SECURITY.fullmatch(name.lower())}
    return found | {"ssl": True} if "ssl" in str(options.get("connection_class", "")).lower() else found


def _unnested(options: Mapping[str, Any]) -> dict[str, Any]:
    """Add the nested options that ask for TLS or a login to the others, which take precedence."""
    groups = [value for name, value in options.items() if name.lower() in _NESTED and isinstance(value, Mapping)]
    nested = {name.upper(): value for group in groups for name, value in security_options(group).items()}
    return nested | {name: value for name, value in options.items() if value or name not in nested}


def read_location(location: Location) -> tuple[str | None, set[str]]:
    """Return a single URL or plain addresses, and the names of the arguments that the URL sets."""
    parts = _BETWEEN_URLS.split(location) if isinstance(location, str) else [*(location or ())]
    if any(re.match(r"\s*(rediss?|valkeys?|unix|sentinel)://", part) for part in parts):
        raise WrongValue("the URL is one of Redis: write raftkv://host:port, and add ?tls=true in place of rediss://")
    if not any(map(_is_url, parts)):
        return ",".join(parts).replace(";", ",") or None, set()
    urls = [found.groups("") for part in parts if (found := _URL.fullmatch(part.strip()))]
    logins, places, databases, queries = zip(*urls, strict=True)
    login = max(logins)
    query = max(queries)
    if {*logins} - {login, ""} or {*queries} - {query, ""}:
        raise WrongValue("the URLs must name members of one cluster: give all the same login and options")
    if any(number.strip("0") for number in databases):
        raise WrongValue(f"remove the number at the end of the URL: {_NO_DATABASES}")
    if login.startswith(":"):
        raise WrongValue("the URL has a password but no user: write raftkv://user:password@host:port")
    names = {option.partition("=")[0].removesuffix("_file") for option in query[1:].split("&")}
    names.update(["user", "password"] if ":" in login else ["user"] if login else [])
    return f"raftkv://{login}{','.join(places)}{query}", names


def _is_url(text: str) -> bool:
    return text.lstrip().lower().startswith("raftkv://")
