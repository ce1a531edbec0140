"""Connects to `host:port`, where the host may be a name with several addresses.

Each connection resolves the name again, because a container that restarts may have another address. Another thread does
this, since the system's resolver may take longer than the caller can wait. If the lookup times out, the last known
addresses are tried. A late response is still cached, since every lookup takes five seconds while the first name server
is down. Clients reconnect several times a second in an outage, so after a few lookups in a row, each result is reused
for two seconds.

The addresses are tried in turn (RFC 8305): the next attempt begins as soon as one has failed, or is silent for a
moment. The first connection that is established wins.
"""

import errno
import os
import re
import socket
import sys
import threading
from collections.abc import Callable, Iterable, Iterator
from concurrent.futures import Future
from contextlib import contextmanager, suppress
from ipaddress import ip_address
from typing import Any, Final
from weakref import WeakSet

from raftkv.common.system import timed_waits
from raftkv.common.system.portable import for_this_thread, start_thread, wait_for
from raftkv.common.system.sockets import prepare_to_connect, socket_error
from raftkv.common.system.unpatched_clock import monotonic

_HEAD_START_S: Final = 0.25
"""If an address is silent for this long, the next one is tried in parallel."""
_MOST_LOOKUPS: Final = 4
"""The most threads that wait for the address of one name."""
_SLOW_LOOKUP_S: Final = 1.0
"""A caller that knows earlier addresses of a name waits at most this long for new ones."""
_WHILE_SLOW_S: Final = 0.05
"""Replaces _SLOW_LOOKUP_S after a slow lookup. A client opens several connections in a row, and their waits add up."""
_LOOKUP_INTERVAL_S: Final = 2.0
_LOOKUP_BURST: Final = 5
"""Lookups of a name are rate-limited to one for each interval, with bursts of this size."""
_IPV6_ADDR_PREFERENCES: Final = 72
_IPV6_PREFER_SRC_PUBLIC: Final = 2
"""Linux's numbers for the socket option of RFC 5014 that prefers a stable address to a temporary one."""
BLOCKED: Final = "this process blocks the connection"

type SocketAddress = tuple[int, int, int, str, tuple[Any, ...]]
"""An address, as `socket.getaddrinfo` returns it."""


class Blocked(OSError):
    """A guard in this process, such as pytest-socket, has refused the connection. The text begins with `BLOCKED`."""


def is_guarded() -> bool:
    """Whether the program has replaced the class `socket.socket` or its method `connect`, as such guards do."""
    return socket.socket.__module__ != "socket" or socket.socket.connect is not socket.SocketType.connect


@contextmanager
def _reporting_guards() -> Iterator[None]:
    """Turn the exception of a guard such as pytest-socket into `Blocked`. Otherwise the exception would end one of the
    client's threads, and the caller would never see it."""
    try:
        yield
    except OSError, ValueError, MemoryError:
        raise
    except Exception as error:
        raise Blocked(errno.EPERM, f"{BLOCKED}: {type(error).__name__}: {error}") from error


def connect(place: tuple[str, int], seconds: float) -> socket.socket:
    """Return a non-blocking connection to the host and port. `seconds` is the limit for all attempts together. Raises
    OSError or UnicodeError."""
    deadline = monotonic() + seconds
    connected = _race(_with_sources(resolve(place, seconds)), deadline)
    try:
        _names.latest[place] = connected.getpeername()[0], True
    except OSError:  # the server has closed the connection already
        connected.close()
        raise
    return connected


def resolve(place: tuple[str, int], seconds: float) -> list[SocketAddress]:
    """Return the addresses of the host and port, or the last known ones if the name server does not respond. Raises
    OSError or UnicodeError."""
    return _names.resolve(*place, seconds)


def avoid(address: str, peer: str = "") -> None:
    """Call this if the last connection to `host:port` led to a wrong server, such as a node of another cluster. If the
    name has several addresses, the next connection begins with the address after the wrong one. If `peer`, the wrong
    server's IP address, is given, nothing changes unless the latest connection went to `peer`."""
    host, _, port = address.rpartition(":")
    latest, _ = _names.latest.get((host, int(port)), ("", False))
    if latest and peer in ("", latest):
        _names.latest[host, int(port)] = latest, False


def connect_from(hosts: Iterable[str], applies_to: Callable[[str], bool] = lambda _: True) -> None:
    """Bind this process's connections to other machines to the first of these IP addresses that this machine has. If it
    has none of them, the routing table chooses the source address, but temporary IPv6 addresses (RFC 8981) are avoided.
    Host names and loopback addresses are ignored. An empty list restores the system's default. `applies_to` says
    whether to bind a connection to a given IP address, and must not block.
    """
    global _sources
    sources: dict[int, list[str]] = {}
    for host in map(system_host, hosts):
        sources.setdefault(socket.AF_INET6, [])  # so that `_source_for` looks for a stable address
        with suppress(ValueError):
            if not (address := ip_address(host)).is_loopback and not address.is_unspecified:
                sources.setdefault(socket.AF_INET6 if address.version == 6 else socket.AF_INET, []).append(host)
    _sources = sources, applies_to


def _with_sources(places: list[SocketAddress]) -> list[tuple[SocketAddress, str]]:
    """Pair each address with the IP address to connect from, which is empty if the system chooses. The system's choice
    is tried too, since a machine may have an address from which it can't send, such as a load balancer's."""
    sources, applies_to = _sources
    bound = [
        (place, source)
        for place in places
        if place[0] in sources and applies_to(place[4][0]) and (source := _source_for(place, sources[place[0]]))
    ]
    return [*bound, *((place, "") for place in places)]


def _source_for(place: SocketAddress, listed: list[str]) -> str:
    """Return the first listed address that this machine has, or else its stable address. Returns an empty text if the
    system would choose that one anyway to reach `place`. Sends nothing."""
    with suppress(OSError), _reporting_guards():
        source = next((each for each in listed if _is_local(place[0], each)), "")
        source = source or _system_source(place, is_stable=True)
        chosen = ip_address(_system_source(place))
        return "" if chosen.is_loopback or chosen == ip_address(source) else source
    return ""


def _is_local(family: int, host: str) -> bool:
    with suppress(OSError), socket.socket(family, socket.SOCK_DGRAM) as probe:
        probe.bind((host, 0))
        return True
    return False


def _system_source(place: SocketAddress, is_stable: bool = False) -> str:
    """Return the address from which the system would connect to `place`. Raises OSError."""
    family, _, _, _, address = place
    with socket.socket(family, socket.SOCK_DGRAM) as probe:
        if is_stable and family == socket.AF_INET6 and sys.platform == "linux":
            probe.setsockopt(socket.IPPROTO_IPV6, _IPV6_ADDR_PREFERENCES, _IPV6_PREFER_SRC_PUBLIC)
        probe.connect(address)
        return str(probe.getsockname()[0])


def resolves_slowly(address: str) -> bool:
    """Whether the latest lookup for `host:port` was slow, so that a connection may have failed only for that reason."""
    host, _, port = address.rpartition(":")
    name = _names.by_place.get((host, int(port)))
    return name is not None and name.is_slow


def system_host(host: str) -> str:
    """The host as the system's resolver takes it. In a URL, an IPv6 zone begins with %25 (RFC 6874)."""
    return re.sub(r"%25(?=\D)", "%", host.strip("[]"))


def _race(places: list[tuple[SocketAddress, str]], deadline: float) -> socket.socket:
    failure: OSError = TimeoutError()
    head_start = min(_HEAD_START_S, (deadline - monotonic()) / len(places))
    attempts: dict[int, socket.socket] = {}
    next_at = 0.0
    try:
        while (now := monotonic()) < deadline and (places or attempts):
            if places and (now >= next_at or not attempts):
                next_at = now + head_start
                try:
                    attempt = _begin(*places.pop(0))
                except OSError as error:  # for example, this machine has no IPv6
                    failure = error
                    next_at = 0.0
                    continue
                attempts[attempt.fileno()] = attempt
            until = min(next_at, deadline) if places else deadline
            for descriptor in wait_for(attempts, max(until - monotonic(), 0.0), to_write=True):
                attempt = attempts.pop(descriptor)
                code = attempt.getsockopt(socket.SOL_SOCKET, socket.SO_ERROR)
                if not code:
                    return attempt
                attempt.close()
                failure = socket_error(code)
                next_at = 0.0
        raise failure
    finally:
        del failure  # its traceback refers to this frame, which would be a reference cycle
        for attempt in attempts.values():
            attempt.close()


def _begin(place: SocketAddress, source: str) -> socket.socket:
    family, kind, protocol, _, address = place
    with _reporting_guards():
        attempt: socket.socket = for_this_thread(socket, "socket")(family, kind, protocol)
        try:
            attempt.setblocking(False)
            prepare_to_connect(attempt, address[0])
            if source:
                attempt.bind((source, 0))
            attempt.connect(address)  # not `connect_ex`, which guards do not check
        except BlockingIOError, InterruptedError:
            pass  # the handshake goes on
        except BaseException:
            attempt.close()
            raise
    return attempt


class _Names:
    """Resolves host names. Safe from any thread."""

    def __init__(self) -> None:
        self.by_place: dict[tuple[str, int], _Name] = {}
        self.latest: dict[tuple[str, int], tuple[str, bool]] = {}
        """Name -> the address of the last connection, and whether it was the right one (see `avoid`). If it was, the
        next connection tries it first, so that all connections to a name lead to the same server. If not, the next
        connection begins with the address after it."""

    def resolve(self, host: str, port: int, seconds: float) -> list[SocketAddress]:
        """Return the addresses in the order in which to try them."""
        key = host, port
        if key not in self.by_place:
            with suppress(socket.gaierror):  # `host` is a host name, not an IP address
                return _look_up(host, port, socket.AI_NUMERICHOST)
        places = self.by_place.setdefault(key, _Name(host, port)).resolve(seconds)
        hosts = [place[4][0] for place in places]
        latest, is_right = self.latest.get(key, ("", False))
        first = hosts.index(latest) + (not is_right) if latest in hosts else 0
        return places[first:] + places[:first]


class _Name:
    """The lookups of one host name, and their last response. Safe from any thread."""

    def __init__(self, host: str, port: int) -> None:
        self._place = host, port
        self._lock = threading.Lock()
        self._known: list[SocketAddress] = []
        self._next: Future[list[SocketAddress]] | None = None
        """The future for which all callers wait. Several lookups may run for it, and the first one to end sets the
        result."""
        self._last: Future[list[SocketAddress]] | None = None
        """The future of the latest lookup that has ended."""
        self._burst_allowed_at = 0.0
        """When the rate limit allows a full burst of lookups again."""
        self._lookups = 0
        self.is_slow = False

    def resolve(self, seconds: float) -> list[SocketAddress]:
        if self._known:
            seconds = min(seconds / 2, _WHILE_SLOW_S if self.is_slow else _SLOW_LOOKUP_S)
        try:
            if timed_waits.is_done(lookup := self._begin(), seconds):
                return lookup.result()
            self.is_slow = True
        except socket.gaierror as error:
            if error.errno != socket.EAI_AGAIN:
                raise
        if known := self._known:
            return known
        raise socket.gaierror(socket.EAI_AGAIN, "the name server does not respond")

    def _begin(self) -> Future[list[SocketAddress]]:
        with self._lock:
            now = monotonic()
            if self._next is None:
                if self._last is not None and self._burst_allowed_at - now > (_LOOKUP_BURST - 1) * _LOOKUP_INTERVAL_S:
                    return self._last
                self._burst_allowed_at = max(self._burst_allowed_at, now) + _LOOKUP_INTERVAL_S
            response = self._next or Future()
            # Start a further lookup if lookups are slow: the running one may have lost a packet, and a new one can end
            # first.
            if self._next is None or (self.is_slow and self._lookups < _MOST_LOOKUPS):
                try:
                    start_thread("resolve", self._run, response)
                except RuntimeError as error:  # the system cannot start another thread
                    raise OSError(errno.EAGAIN, str(error)) from None
                self._lookups += 1
            self._next = response
            return response

    def _run(self, response: Future[list[SocketAddress]]) -> None:
        began = monotonic()
        places: list[SocketAddress] = []
        failure: Exception | None = None
        try:
            places = _look_up(*self._place)
        except Exception as error:
            failure = error
        with self._lock:
            self._lookups -= 1
            if response is not self._next:  # another lookup has ended first, perhaps with a failure
                self._known = self._known or places
                return
            self._next = None
            self._last = response
            self.is_slow = monotonic() - began > _SLOW_LOOKUP_S
            if getattr(failure, "errno", 0) != socket.EAI_AGAIN:
                self._known = places
        if failure is None:
            response.set_result(places)
        else:
            response.set_exception(failure)


def _look_up(host: str, port: int, flags: int = 0) -> list[SocketAddress]:
    getaddrinfo = for_this_thread(socket, "getaddrinfo")
    with _reporting_guards():
        return [*getaddrinfo(system_host(host), port, type=socket.SOCK_STREAM, flags=flags)]


_names = _Names()
_sources: tuple[dict[int, list[str]], Callable[[str], bool]] = {}, bool
"""The arguments of `connect_from`: the source addresses by address family, and the test for the destinations that use
them.
"""
_connections: Final = WeakSet[socket.socket]()


def close_after_fork(connected: socket.socket) -> None:
    """Let a forked process close its copy of the socket. The copy would keep the connection open after this process has
    ended."""
    _connections.add(connected)


def _after_fork() -> None:
    """Forget the lookups in progress and the connections, since their threads do not exist in the child process."""
    global _names
    _names = _Names()
    for connected in [*_connections]:
        with suppress(OSError):
            connected.close()


if hasattr(os, "register_at_fork"):
    os.register_at_fork(after_in_child=_after_fork)
