"""TLS between streams and the server, and with other programs."""

import socket
import ssl
import subprocess
import threading
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from pathlib import Path
from queue import SimpleQueue
from typing import Any
from unittest import mock

import grpc
import pytest

from raftkv.common.rpc import StatusCode, frames, messages
from raftkv.common.rpc import server as rpc_server
from raftkv.common.rpc.stream import Stream
from raftkv.common.rpc.tls.client import ClientTls
from raftkv.common.rpc.tls.contexts import explain
from tests.support.bare_rpc import HUGE, Bare, Serving, serving
from tests.support.certificates import Authority, Files, server_tls


@pytest.fixture(scope="module")
def authority(tmp_path_factory: pytest.TempPathFactory) -> Authority:
    return Authority(tmp_path_factory.mktemp("certificates"))


@pytest.fixture(scope="module")
def own(authority: Authority) -> Files:
    return authority.issue("server")


@pytest.fixture(scope="module")
def server(own: Files) -> Iterator[Serving]:
    with serving(max_message_bytes=64 << 20, tls=server_tls(own)) as server:
        yield server


class Opened:
    def __init__(self, address: str, tls: ClientTls | None, **options: Any) -> None:
        self.received: SimpleQueue[bytes] = SimpleQueue()
        self.ended: SimpleQueue[tuple[StatusCode, str]] = SimpleQueue()
        self.stream = Stream(
            address,
            "/Test/Echo",
            self.received.put,
            lambda end: self.ended.put((end.code, end.details)),
            tls=tls,
            **options,
        )

    def take(self, count: int) -> list[bytes]:
        return [self.received.get(timeout=10) for _ in range(count)]

    def echo(self, data: bytes) -> bytes:
        self.stream.send(data)
        return self.take(1)[0]


def test_messages_pass_encrypted(server: Serving, authority: Authority) -> None:
    opened = Opened(server.address, ClientTls(authority.ca))
    sent = [str(i).encode() * (i % 50) * 20 for i in range(500)]
    for one in sent:
        opened.stream.send(one)
    assert opened.take(500) == sent
    opened.stream.cancel()
    assert opened.ended.get(timeout=10)[0] is StatusCode.CANCELLED


def test_large_messages_pass_in_both_directions_at_once(server: Serving, authority: Authority) -> None:
    """Several threads send, and the echoes come back meanwhile."""
    opened = Opened(server.address, ClientTls(authority.ca), max_message_bytes=64 << 20)
    sizes = [1, 16_384, 3 << 20, 70_001, 0, 4 << 20]
    senders = 4

    def send(name: int) -> None:
        for size in sizes:
            opened.stream.send(bytes([name]) * (size + 1))

    threads = [threading.Thread(target=send, args=(name,)) for name in range(senders)]
    for thread in threads:
        thread.start()
    echoes = opened.take(senders * len(sizes))
    for thread in threads:
        thread.join()
    for name in range(senders):
        mine = [echo for echo in echoes if echo[0] == name]
        assert mine == [bytes([name]) * (size + 1) for size in sizes]
    opened.stream.cancel()


def test_slow_reader_gets_everything(server: Serving, authority: Authority) -> None:
    """The client reads nothing until the server's buffers are full, and then small pieces."""
    size = 8 << 20
    context = ssl.create_default_context(cafile=authority.ca)
    with socket.create_connection(("127.0.0.1", server.port)) as plain:
        plain.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 1 << 14)
        with context.wrap_socket(plain, server_hostname="localhost") as secure, Bare(secure) as bare:
            bare.say(frames.PREFACE, HUGE)
            bare.begin(1)
            call = server.next_call().call
            for number in range(8):
                call.send(bytes([number]) * (size // 8))
            call.finish()
            received, fields = bare.read_response(1)
    assert fields["grpc-status"] == "0"
    assert received == b"".join(messages.head(size // 8) + bytes([number]) * (size // 8) for number in range(8))


def test_name_in_the_certificate_reaches_the_call(own: Files, authority: Authority) -> None:
    alice = authority.issue("alice")
    with serving(tls=server_tls(own, authority.ca)) as server:
        names = []
        for tls in (ClientTls(authority.ca, alice.cert, alice.key), ClientTls(authority.ca)):
            stream = Stream(server.address, "/Test/Noted", lambda data: None, lambda end: None, tls=tls)
            call = server.next_call().call
            names.append((call.common_name, call.is_member))
            stream.cancel()
    assert names == [("alice", False), ("", False)]


def failure(address: str, tls: ClientTls | None) -> str:
    code, details = Opened(address, tls).ended.get(timeout=10)
    return f"{code.name}: {details}"


def test_wrong_certificates_are_refused(own: Files, authority: Authority, tmp_path: Path) -> None:
    foreign = Authority(tmp_path, "foreign")
    other = foreign.issue("alice")
    late = authority.issue("late", valid_days=-1)
    elsewhere = authority.issue("elsewhere", names=("elsewhere.example",))
    refused = "PERMISSION_DENIED: the server"
    with serving(tls=server_tls(own, authority.ca, needs_certificates=True)) as server:
        address = server.address
        assert failure(address, ClientTls(foreign.ca)).startswith(f"{refused}'s certificate is not accepted: ")
        for certificate, reason in ((other, "unknown ca"), (late, "certificate expired")):
            found = failure(address, ClientTls(authority.ca, *certificate))
            assert found == f"{refused} refuses the TLS connection: {reason}"
        assert (
            failure(address, ClientTls(authority.ca)) == f"{refused} refuses the TLS connection: certificate required"
        )
        alice = authority.issue("alice")
        assert Opened(address, ClientTls(authority.ca, *alice)).echo(b"hello") == b"hello"
    with serving(tls=server_tls(elsewhere)) as server:
        assert "not valid for '127.0.0.1'" in failure(server.address, ClientTls(authority.ca))
        tls = ClientTls(authority.ca, server_name="elsewhere.example")
        assert Opened(server.address, tls).echo(b"hello") == b"hello"


def test_plain_clients_learn_that_the_port_needs_tls(server: Serving) -> None:
    assert failure(server.address, None) == "PERMISSION_DENIED: this port needs TLS"
    with grpc.insecure_channel(server.address) as channel:
        refused = channel.unary_unary("/Test/Single").future(b"", timeout=10).exception()
    assert refused.details() == "this port needs TLS"
    with socket.create_connection(("127.0.0.1", server.port)) as plain:
        plain.sendall(b"GET / HTTP/1.1\r\nHost: x\r\n\r\n")
        response = plain.makefile("rb").read()
    assert response.startswith(b"HTTP/1.1 400 ")
    assert response.endswith(b"this port needs TLS\n")


def test_plain_and_secure_clients_are_served_during_a_change(own: Files, authority: Authority) -> None:
    with serving(tls=server_tls(own, accepts_plain=True)) as server:
        for tls in (None, ClientTls(authority.ca)):
            assert Opened(server.address, tls).echo(b"hello") == b"hello"


def test_client_learns_that_a_server_does_not_speak_tls(authority: Authority) -> None:
    with serving() as server:
        found = failure(server.address, ClientTls(authority.ca))
    assert found.startswith("PERMISSION_DENIED: the server does not speak TLS correctly")


def test_stalled_and_broken_handshakes_hold_no_thread(server: Serving, authority: Authority) -> None:
    """Calls go on while many clients begin a handshake and send nothing more, or garbage."""
    hello, incoming = ssl.MemoryBIO(), ssl.MemoryBIO()
    with suppress(ssl.SSLWantReadError):
        ssl.create_default_context().wrap_bio(incoming, hello, server_hostname="x").do_handshake()
    begun = hello.read()
    beginnings = [begun[:1], begun[:-1], begun, begun[:100] + bytes(len(begun)), b"\x16" + bytes(5000)]
    stalled = [socket.create_connection(("127.0.0.1", server.port)) for _ in range(100)]
    try:
        for number, connected in enumerate(stalled):
            connected.sendall(beginnings[number % len(beginnings)])
        opened = Opened(server.address, ClientTls(authority.ca))
        assert opened.echo(b"hello") == b"hello"
        stalled[3].settimeout(10)
        assert stalled[3].recv(100)[:1] == b"\x15"  # an alert
    finally:
        for connected in stalled:
            connected.close()


def test_handshake_that_never_ends_is_closed(own: Files, authority: Authority, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(rpc_server, "SILENCE_S", 0.05)
    with serving(tls=server_tls(own)) as server, socket.create_connection(("127.0.0.1", server.port)) as stalled:
        stalled.sendall(b"\x16\x03")
        stalled.settimeout(10)
        assert stalled.recv(1) == b""


# ---- other programs --------------------------------------------------------------------------------------------------


def test_grpcio_client_connects(server: Serving, authority: Authority) -> None:
    credentials = grpc.ssl_channel_credentials(authority.ca.read_bytes())
    with grpc.secure_channel(server.address, credentials) as channel:
        single = channel.unary_unary("/Test/Single")
        assert single(b"x" * 100_000, timeout=10) == b"x" * 100_000


def test_stream_calls_a_grpcio_server(own: Files, authority: Authority) -> None:
    handler = grpc.stream_stream_rpc_method_handler(lambda requests, context: requests)
    pool = ThreadPoolExecutor(2)
    server = grpc.server(pool)
    server.add_generic_rpc_handlers((grpc.method_handlers_generic_handler("Test", {"Echo": handler}),))
    port = server.add_secure_port(
        "127.0.0.1:0", grpc.ssl_server_credentials([(own.key.read_bytes(), own.cert.read_bytes())])
    )
    server.start()
    try:
        assert Opened(f"127.0.0.1:{port}", ClientTls(authority.ca)).echo(b"x" * 100_000) == b"x" * 100_000
    finally:
        server.stop(None).wait()
        pool.shutdown()


@pytest.mark.parametrize("version", ["tls1_2", "tls1_3"])
def test_openssl_client_connects(server: Serving, authority: Authority, version: str) -> None:
    command = ["openssl", "s_client", "-connect", server.address, "-CAfile", authority.ca, "-verify_return_error"]
    talk = f"-{version} -alpn http/1.1,h2 -ign_eof".split()
    # The server goes by the first bytes. With HTTP/1.1, it closes the connection after its response.
    done = subprocess.run(
        [*command, *talk], input=b"GET / HTTP/1.1\r\nHost: x\r\n\r\n", capture_output=True, timeout=20, check=True
    )
    assert b"ALPN protocol: h2" in done.stdout
    assert b"Verify return code: 0 (ok)" in done.stdout
    assert b"This port speaks gRPC" in done.stdout


def test_keys_may_change_during_a_connection(server: Serving) -> None:
    command = ["openssl", "s_client", "-connect", server.address]
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, stderr=subprocess.STDOUT) as process:
        assert process.stdin is not None
        assert process.stdout is not None
        for request, response in (
            (b"K\n", b"KEYUPDATE"),
            (b"GET / HTTP/1.1\r\nHost: x\r\n\r\n", b"This port speaks gRPC"),
        ):
            process.stdin.write(request)
            process.stdin.flush()
            assert any(response in line for line in process.stdout)


def test_older_versions_of_tls_are_refused(server: Serving) -> None:
    command = ["openssl", "s_client", "-connect", server.address, "-tls1_1", "-cipher", "ALL:@SECLEVEL=0"]
    done = subprocess.run(command, stdin=subprocess.DEVNULL, capture_output=True, timeout=20)
    assert done.returncode == 1
    assert b"alert protocol version" in done.stderr


def test_handshake_is_pending_until_the_client_has_greeted(own: Files, authority: Authority) -> None:
    context = ssl.create_default_context(cafile=authority.ca)
    with (
        serving(tls=server_tls(own)) as running,
        socket.create_connection(("127.0.0.1", running.port)) as plain,
        context.wrap_socket(plain, server_hostname="localhost") as secure,
    ):
        assert running.server.pending_handshakes() == 1
        secure.sendall(frames.PREFACE)
        assert secure.recv(1)
        assert running.server.pending_handshakes() == 0


@pytest.mark.parametrize("prefix", ["SSLV3", "TLS"])
def test_alert_is_understood_under_its_name_in_each_openssl(own: Files, prefix: str) -> None:
    error = ssl.SSLError()
    error.reason = f"{prefix}_ALERT_CERTIFICATE_EXPIRED"
    assert explain(error) == "the server refuses the TLS connection: certificate expired"
    access = server_tls(own).clients
    with mock.patch.object(access.recent, "add_refusal") as add_refusal:
        access.note_failure("127.0.0.1", error)
    add_refusal.assert_called_once_with("127.0.0.1", "the node's certificate or a CA has expired for it")
