"""Decides which web pages may use the JSON gateway.

A browser lets every page send requests to all addresses that its machine can reach, such as 127.0.0.1. It names the
page's origin in the header `Origin`, which other programs do not send.
"""

from __future__ import annotations

import json
import re
from collections.abc import Callable, Iterable

from raftkv.api.http.session import ANY_SITE, Headers, HttpRequest, Response
from raftkv.protocol.addresses import canonical, is_numeric


class Origins:
    def __init__(self, allowed: str, addresses: Callable[[], Iterable[str]]) -> None:
        """`allowed` is the setting CORS. `addresses` returns the addresses of all members."""
        self._allowed = frozenset(origin.strip(" /").lower() for origin in allowed.split(","))
        self._addresses = addresses

    def cors_headers(self, request: HttpRequest) -> Headers:
        """The headers that let the request's page read the response. Only `admit` refuses a page."""
        if "*" in self._allowed:
            return ANY_SITE
        origin = _header(request, b"origin")
        return (("Access-Control-Allow-Origin", origin), ("Vary", "Origin")) if origin else ()

    def admit(self, request: HttpRequest, response: Response) -> bool:
        """Return whether the request may be carried out. If not, it has been refused."""
        if "*" in self._allowed:
            return True
        origin = _header(request, b"origin")
        host = _header(request, b"host")
        if not origin or origin.lower() in self._allowed or self._is_own(origin.lower(), host.lower()):
            return True
        text = f"the setting CORS does not allow pages of {origin} to use this API"
        response.respond(403, json.dumps({"error": text, "message": text, "code": 7}).encode(), headers=())
        return False

    def _is_own(self, origin: str, host: str) -> bool:
        """Whether the page comes from this node. A website can let its own name resolve to this node's address (DNS
        rebinding), so only an IP address or the host name of a member is accepted. With https, any name will do: the
        browser has checked it against the certificate."""
        scheme, _, place = origin.partition("://")
        if place != host:
            return False
        name = _name(host)
        return scheme == "https" or is_numeric(f"{name}:0") or name in map(_name, self._addresses())


def names_one_of(request: HttpRequest, hosts: Iterable[str]) -> bool:
    """Whether the request's header `Host` has one of these names."""
    return _name(_header(request, b"host")) in map(_name, hosts)


def _header(request: HttpRequest, name: bytes) -> str:
    return dict(request.headers).get(name, b"").decode("ascii", "backslashreplace")


def _name(address: str) -> str:
    """The canonical spelling of the host in an address, whose port may be missing."""
    if address.count(":") > 1 and not address.startswith("["):
        address = f"[{address}]"  # IPv6: the last group must not be taken for a port
    return canonical(re.sub(r":\d+$", "", address) + ":0").removesuffix(":0").strip("[]")
