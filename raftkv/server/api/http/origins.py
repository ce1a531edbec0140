"""Decides which web pages may use this node's HTTP API.

A browser lets every page send requests to all addresses that its machine can reach, such as 127.0.0.1. A page of
another site has two ways to read the responses:

* It names the node's address. The browser then sends the header `Origin`, and needs the node's consent (CORS).
* It lets its own host name resolve to the node's address (DNS rebinding). The browser then needs no consent, and sends
  no `Origin` with a GET. Only the header `Host` shows this. With https it fails, since the certificate lacks the name.
"""

import re
from collections.abc import Callable, Iterable, Sequence

from raftkv.common.protocol.addresses import canonical, is_numeric
from raftkv.common.protocol.key_ranges import quoted
from raftkv.server.api.http.session import Headers, HttpRequest


class Origins:
    """A refusal is one line that says what to change. It is empty if the request may be served."""

    def __init__(self, allowed: str, hosts: Sequence[str], addresses: Callable[[], Iterable[str]]) -> None:
        """`allowed` is the setting CORS, and `hosts` are the names in HTTP_HOSTS. `addresses` returns the addresses of
        all members."""
        self._allowed = frozenset(origin.strip(" /").lower() for origin in allowed.split(",")) - {""}
        self._hosts = [*hosts, *(origin.partition("://")[2] for origin in self._allowed if "://" in origin)]
        self._addresses = addresses

    def cors_headers(self, request: HttpRequest) -> Headers:
        """The headers that let the request's page read the response, if it may."""
        if "*" in self._allowed:
            return (("Access-Control-Allow-Origin", "*"),)
        origin = _header(request, b"origin")
        if not origin or self.refusal_of_origin(request):
            return ()
        return ("Access-Control-Allow-Origin", origin), ("Vary", "Origin")

    def refusal_of_origin(self, request: HttpRequest) -> str:
        """Refuse a request that says it comes from a page of another site."""
        origin = _header(request, b"origin").lower()
        if not origin or "*" in self._allowed or origin in self._allowed:
            return ""
        scheme, _, place = origin.partition("://")
        if place == _header(request, b"host").lower() and (scheme == "https" or self._is_own(place)):
            return ""
        return f"the setting CORS does not allow pages of {quoted(origin.encode())}: add that origin to allow them"

    def refusal_of_host(self, request: HttpRequest, has_tls: bool) -> str:
        """Refuse a request under a host name that may belong to another site."""
        host = _header(request, b"host")
        # Browsers send Sec-Fetch-Site only to localhost and with https, and pages cannot set it. So it shows that a
        # proxy in front of this node has TLS.
        if has_tls or _header(request, b"sec-fetch-site") or not host or "*" in self._allowed:
            return ""
        if self._is_own(host) or names_one_of(request, self._hosts):
            return ""
        return (
            "the host name may belong to another site: use an IP address, a member's host name or https, or add "
            f"{quoted(f'http://{host}'.encode())} to the setting CORS"
        )

    def _is_own(self, host: str) -> bool:
        """Whether no other site can have this host: it is an IP address, localhost or the host name of a member."""
        name = _name(host)
        return is_numeric(f"{name}:0") or name in map(_name, self._addresses())


def is_from_browser(request: HttpRequest) -> bool:
    """Whether the request may come from a browser. A page can change the values of these headers in some browsers, but
    cannot remove Accept-Language. Prometheus sends neither."""
    return b"accept-language" in dict(request.headers) or _header(request, b"user-agent").startswith("Mozilla/")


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
