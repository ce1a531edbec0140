"""Reads a client's arguments from a URL: `raftkv://[user[:password]@]host:port[?members=host:port,...&option=value...]`.

Further addresses may also follow the first after commas, but `urllib.parse` refuses such a URL.

No error quotes the URL or a part of it, since any part of a mistyped one may be the password.
"""

import re
from collections.abc import Callable
from pathlib import Path
from typing import Any, Final
from urllib.parse import unquote

from raftkv.client.errors import WrongValue
from raftkv.common.protocol.addresses import AddressError, parse_members

_SCHEME: Final = "raftkv://"
_FORM: Final = "raftkv://[user:password@]host:port[?members=host:port,...&option=value...]"
_BOOLEANS: Final = {"true": True, "1": True, "false": False, "0": False}
_OPTIONS: Final[dict[str, Callable[[str], object]]] = {
    "tls": lambda text: _BOOLEANS[text.lower()],
    "profile": str,
    "ca": str,
    "cert": str,
    "key": str,
    "password_file": Path,
    "timeout": float,
    "fail_fast": lambda text: _BOOLEANS[text.lower()],
}


def is_url(text: str) -> bool:
    return text.lstrip().lower().startswith(_SCHEME)


def parse_url(url: str) -> tuple[list[str], dict[str, Any]]:
    """Return the addresses, if any, and the other arguments of `Client` that the URL has. Raises WrongValue."""
    login, _, rest = url.strip()[len(_SCHEME) :].rpartition("@")
    places, _, query = rest.partition("?")
    places = _without_database(places.rstrip("/"))
    # A login without a host is more likely a mistake than meant for the default address.
    hosts = places.split(",") if places or (login and "profile=" not in query) else []
    options = [option.partition("=")[::2] for option in query.split("&") if option]
    try:
        addresses = [address for place in hosts for address in parse_members([place]).values()]
    except AddressError:
        rule = "without a path other than /0" if "/" in places else "with a port such as 50051"
        raise WrongValue(f"the URL must have the form {_FORM}, {rule}; write @ in an option as %40") from None
    arguments: dict[str, Any] = {}
    for name, value in options:
        if name == "members":
            addresses += _members(unquote(value))
            continue
        if name not in _OPTIONS:
            raise WrongValue(f"the URL has an unknown option; the options are {', '.join(_OPTIONS)}, members")
        try:
            arguments[name.removesuffix("_file")] = _OPTIONS[name](unquote(value, errors="surrogateescape"))
        except KeyError, ValueError:
            expected = "a number of seconds" if name == "timeout" else "true or false"
            raise WrongValue(f"the option {name} of the URL must be {expected}") from None
    if login:
        user, has_password, password = login.partition(":")
        if not user:
            raise WrongValue("the URL has a password but no user: write raftkv://user:password@host:port")
        arguments["user"] = unquote(user)
        if has_password:
            if "password" in arguments:
                raise WrongValue("the URL has both a password and the option password_file: leave one out")
            arguments["password"] = unquote(password, errors="surrogateescape")
    return addresses, arguments


def _without_database(places: str) -> str:
    """Remove the /0 with which a URL of Redis ends. Other numbers are refused, since they would not separate keys."""
    found = re.fullmatch(r"(.*)/([0-9]+)", places)
    if found and found[2].strip("0"):
        advice = "raftkv has no numbered databases, so give each application its own key prefix"
        raise WrongValue(f"remove the number at the end of the URL: {advice}")
    return found[1] if found else places


def _members(text: str) -> list[str]:
    places = filter(None, map(str.strip, text.split(",")))
    try:
        return [address for place in places for address in parse_members([place]).values()]
    except AddressError:
        advice = "write & in place of a second ?" if "?" in text else "give each a port, and put commas between them"
        raise WrongValue(f"the URL's option members must have the form host:port,host:port: {advice}") from None
