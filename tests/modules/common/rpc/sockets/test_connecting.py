"""Connections to host names: with several addresses, with addresses that change, and with a resolver that hangs."""

import socket
import threading
from contextlib import ExitStack

import pytest

from raftkv.common.rpc.sockets import connecting
from raftkv.common.rpc.sockets.connecting import avoid, connect, system_host
from tests.support.platforms import needs_loopback_addresses
from tests.support.processes import wait_until


class Resolver:
    """Responds instead of the system's resolver. `addresses` are those of the name "kv"."""

    def __init__(self) -> None:
        self.addresses: list[str] = []
        self.error: socket.gaierror | None = None
        self.may_respond = threading.Event()
        self.may_respond.set()
        self.asked = 0
        self._system = socket.getaddrinfo

    def __call__(self, host, port, **options):
        if host != "kv" or options["flags"]:
            return self._system(host, port, **options)
        may_respond = self.may_respond  # a test may replace it once this lookup is counted
        self.asked += 1
        may_respond.wait(20)
        if self.error:
            raise self.error
        return [place for address in self.addresses for place in self._system(address, port, **options)]


@pytest.fixture
def resolver(monkeypatch):
    resolver = Resolver()
    monkeypatch.setattr(connecting, "_names", connecting._Names())
    monkeypatch.setattr(socket, "getaddrinfo", resolver)
    yield resolver
    resolver.may_respond.set()


@pytest.fixture
def servers():
    """Listens on 127.0.0.2 and 127.0.0.3 at the same port, which is the value."""
    with ExitStack() as opened:
        first = opened.enter_context(socket.create_server(("127.0.0.2", 0)))
        port = first.getsockname()[1]
        opened.enter_context(socket.create_server(("127.0.0.3", port)))
        yield port


def reached(port: int, seconds: float = 5.0) -> str:
    with connect(("kv", port), seconds) as connected:
        return connected.getpeername()[0]


@needs_loopback_addresses
def test_name_is_resolved_again_for_each_connection(resolver, servers):
    resolver.addresses = ["127.0.0.2"]
    assert reached(servers) == "127.0.0.2"
    resolver.addresses = ["127.0.0.3"]
    assert reached(servers) == "127.0.0.3"


@needs_loopback_addresses
def test_address_that_refuses_is_followed_by_the_next(resolver, servers):
    resolver.addresses = ["127.0.0.9", "::1", "127.0.0.3"]
    assert reached(servers) == "127.0.0.3"


@needs_loopback_addresses
def test_silent_address_does_not_use_up_the_time(resolver, servers, monkeypatch):
    """A full queue of connections ignores new ones, like a machine that is gone."""
    with socket.create_server(("127.0.0.4", servers), backlog=0), ExitStack() as opened:
        for _ in range(2):
            waiting = opened.enter_context(socket.socket())
            waiting.setblocking(False)
            waiting.connect_ex(("127.0.0.4", servers))
        with pytest.raises(TimeoutError):
            connect(("127.0.0.4", servers), 0.1)
        resolver.addresses = ["127.0.0.4", "127.0.0.3"]
        now, really_wait = 0.0, connecting.wait_for

        def wait_for(attempts, seconds, to_write):
            nonlocal now
            if len(attempts) > 1:
                return really_wait(attempts, seconds, to_write=to_write)
            now += seconds
            return []

        monkeypatch.setattr(connecting, "wait_for", wait_for)
        monkeypatch.setattr(connecting, "monotonic", lambda: now)
        assert reached(servers, 20.0) == "127.0.0.3"
        assert now == 0.25


@needs_loopback_addresses
def test_wrong_server_is_followed_by_the_next_address(resolver, servers):
    resolver.addresses = ["127.0.0.2", "127.0.0.3"]
    assert reached(servers) == "127.0.0.2"
    avoid(f"kv:{servers}")
    avoid(f"kv:{servers}")  # a second stream was there, too
    assert reached(servers) == "127.0.0.3"
    assert reached(servers) == "127.0.0.3"
    avoid(f"kv:{servers}")
    assert reached(servers) == "127.0.0.2"


@needs_loopback_addresses
def test_name_leads_to_the_same_address_while_that_accepts_connections(resolver, servers):
    """Else a client could ask one member whether it leads, and send its writes to another."""
    resolver.addresses = ["127.0.0.3", "127.0.0.2"]
    assert reached(servers) == "127.0.0.3"
    resolver.addresses.reverse()
    assert reached(servers) == "127.0.0.3"


@needs_loopback_addresses
def test_refusal_of_all_addresses_is_the_error(resolver, servers):
    resolver.addresses = ["127.0.0.8", "127.0.0.9"]
    with pytest.raises(ConnectionRefusedError):
        connect(("kv", servers), 5.0)


@needs_loopback_addresses
def test_hanging_resolver_has_few_threads_and_delays_no_other_name(resolver, servers):
    resolver.may_respond.clear()
    for _ in range(8):
        with pytest.raises(socket.gaierror, match="the name server does not respond"):
            connect(("kv", servers), 0.02)
    wait_until(lambda: resolver.asked >= 4, "the lookups have begun")
    assert resolver.asked == 4
    with connect(("127.0.0.2", servers), 5.0):
        pass


@needs_loopback_addresses
def test_name_is_looked_up_again_while_the_first_lookup_hangs(resolver, servers):
    """The system's resolver repeats a lost question only after five seconds."""
    lost, resolver.may_respond = resolver.may_respond, threading.Event()
    with pytest.raises(socket.gaierror):
        connect(("kv", servers), 0.02)
    wait_until(lambda: resolver.asked, "the lookup has begun")
    hanging, resolver.may_respond = resolver.may_respond, lost
    resolver.addresses = ["127.0.0.2"]
    assert reached(servers) == "127.0.0.2"
    hanging.set()


@needs_loopback_addresses
def test_last_addresses_are_used_while_the_resolver_fails(resolver, servers, monkeypatch):
    resolver.addresses = ["127.0.0.2"]
    assert reached(servers) == "127.0.0.2"
    resolver.error = socket.gaierror(socket.EAI_AGAIN, "try again")
    assert reached(servers) == "127.0.0.2"
    resolver.may_respond.clear()
    monkeypatch.setattr(connecting, "_SLOW_LOOKUP_S", 0.05)
    assert reached(servers) == "127.0.0.2"


@needs_loopback_addresses
def test_name_that_no_longer_exists_is_an_error(resolver, servers):
    resolver.addresses = ["127.0.0.2"]
    assert reached(servers) == "127.0.0.2"
    resolver.error = socket.gaierror(socket.EAI_NONAME, "unknown")
    with pytest.raises(socket.gaierror, match="unknown"):
        connect(("kv", servers), 5.0)


def test_connection_that_the_server_has_closed_at_once_is_closed_here_too(resolver, monkeypatch) -> None:
    gone = socket.socket()  # it has no peer, like one whose server has reset it
    monkeypatch.setattr(connecting, "_race", lambda places, deadline: gone)
    with pytest.raises(OSError, match="not connected"):
        connect(("127.0.0.1", 1), 1.0)
    assert gone.fileno() == -1


@needs_loopback_addresses
def test_response_that_was_too_late_for_one_connection_serves_the_next(resolver, servers):
    resolver.addresses = ["127.0.0.2"]
    resolver.may_respond.clear()
    with pytest.raises(socket.gaierror):
        reached(servers, 0.02)
    wait_until(lambda: resolver.asked, "the lookup has begun")
    late, resolver.may_respond = resolver.may_respond, threading.Event()
    late.set()
    assert reached(servers) == "127.0.0.2"
    resolver.addresses = ["127.0.0.3"]
    resolver.may_respond.set()
    wait_until(lambda: reached(servers) == "127.0.0.3", "the new address is used")


def test_zone_may_be_written_as_in_a_url():
    hosts = "[fe80::1%25eth0]", "[fe80::1%eth0]", "[fe80::1%251]"
    assert [*map(system_host, hosts)] == ["fe80::1%eth0", "fe80::1%eth0", "fe80::1%251"]


@needs_loopback_addresses
@pytest.mark.parametrize("error", [None, socket.EAI_NONAME, socket.EAI_AGAIN])
def test_outage_causes_few_lookups_but_a_new_address_is_found(resolver, servers, monkeypatch, error):
    def attempt_at(seconds):
        monkeypatch.setattr(connecting, "monotonic", lambda: 1000 + seconds)
        return reached(servers)

    resolver.addresses = ["127.0.0.1"]  # nothing listens there
    resolver.error = error and socket.gaierror(error, "no address")
    for attempt in range(200):
        with pytest.raises(OSError, match=r"refused|no address|does not respond"):
            attempt_at(attempt * 0.3)
    assert 30 <= resolver.asked <= 35
    resolver.addresses, resolver.error = ["127.0.0.3"], None
    assert attempt_at(62) == "127.0.0.3"
