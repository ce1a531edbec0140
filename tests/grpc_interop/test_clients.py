"""gRPC clients in other languages can use our server. scripts/install_clients.sh installs them; the tests of missing
ones are skipped.

Go's and Node's are programs that read a command a line, and say OK or the name of a status:

    call SIZE         one call with so many bytes, which come back
    many COUNT        so many calls at once
    header SIZE       a call with so much metadata
    compressed SIZE   a call with gzip
    stream COUNT      so many messages on a stream, one after the other
    deadline MS       a call that nobody responds to
"""

import os
import re
import shutil
import signal
import subprocess
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import pytest

from tests.support.bare_rpc import Serving, serving
from tests.support.certificates import Authority, server_tls
from tests.support.long_tests import LONG, slow_test, slow_variants
from tests.support.processes import ROOT

INSTALLED = ROOT / ".venv-clients"
SOURCES = Path(__file__).parent
NODE = {**os.environ, "NODE_PATH": str(INSTALLED / "node_modules")}
MESSAGE = b"\0\0\0\0\1x"


@pytest.fixture
def rpc() -> Iterator[Serving]:
    with serving() as rpc:
        yield rpc


class Client:
    def __init__(self, process: subprocess.Popen[str]) -> None:
        self.process = process

    def ask(self, command: str) -> str:
        assert self.process.stdin is not None
        assert self.process.stdout is not None
        self.process.stdin.write(command + "\n")
        self.process.stdin.flush()
        return self.process.stdout.readline().strip()


@pytest.fixture(params=["go", "node"])
def client(request: pytest.FixtureRequest, rpc: Serving) -> Iterator[Client]:
    with started(request.param, rpc) as client:
        yield client


@contextmanager
def started(name: str, rpc: Serving, *arguments: str) -> Iterator[Client]:
    if name == "go":
        command = [str(INSTALLED / "grpc_go_client")]
        is_there = (INSTALLED / "grpc_go_client").exists()
    else:
        command = ["node", str(SOURCES / "grpc_js_client.js")]
        is_there = bool(shutil.which("node")) and (INSTALLED / "node_modules" / "@grpc").exists()
    if not is_there:
        pytest.skip(f"{name}'s client is not installed (scripts/install_clients.sh)")
    with subprocess.Popen(
        [*command, rpc.address, *arguments], stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True, env=NODE
    ) as process:
        try:
            yield Client(process)
        finally:
            process.kill()


def tool(name: str, *arguments: str) -> str:
    """What a program says."""
    if not shutil.which(name):
        pytest.skip(f"{name} is not installed (scripts/install_clients.sh)")
    done = subprocess.run([name, *arguments], capture_output=True, text=True, timeout=60, check=True, env=NODE)
    return done.stdout


@pytest.fixture
def body(tmp_path: Path) -> str:
    path = tmp_path / "body"
    path.write_bytes(MESSAGE)
    return str(path)


GRPC = ("-H", "content-type: application/grpc", "-H", "te: trailers")


def test_calls_and_streams_get_a_response(client: Client) -> None:
    assert client.ask("call 0") == "OK"
    assert client.ask("call 1000000") == "OK"
    assert client.ask("stream 100") == "OK"


def test_go_client_connects_with_tls(tmp_path: Path) -> None:
    authority = Authority(tmp_path)
    with serving(tls=server_tls(authority.issue("server"))) as rpc, started("go", rpc, str(authority.ca)) as client:
        assert client.ask("call 1000000") == "OK"
        assert client.ask("many 1000") == "OK"
        assert client.ask("stream 100") == "OK"


@slow_test
# With any server, Node.js 26 closes a connection on which it has queued 5,000 frames itself.
@pytest.mark.parametrize(("client", "calls"), [("go", 5000), ("node", 4900)], indirect=["client"])
def test_thousands_of_calls_at_once_all_succeed(client: Client, calls: int) -> None:
    assert client.ask(f"many {calls if LONG else 2000}") == "OK"


def test_too_much_metadata_ends_its_own_call(client: Client) -> None:
    """Some clients know from the settings that it is too much, and do not even send it."""
    assert client.ask("header 5000") == "OK"
    assert client.ask("header 30000") in ("RESOURCEEXHAUSTED", "INTERNAL")
    assert client.ask("call 1") == "OK"


def test_compressed_messages_are_read(client: Client) -> None:
    assert client.ask("compressed 10000") == "OK"


def test_a_deadline_ends_a_call(client: Client) -> None:
    assert client.ask("deadline 200") == "DEADLINEEXCEEDED"


def test_client_continues_after_it_was_paused(client: Client, rpc: Serving) -> None:
    assert client.ask("call 1") == "OK"
    client.process.send_signal(signal.SIGSTOP)
    os.waitpid(client.process.pid, os.WUNTRACED)
    rpc.skip_long_silence()
    client.process.send_signal(signal.SIGCONT)
    assert client.ask("call 1") == "OK"


@slow_variants
@pytest.mark.parametrize("size", ["0", "100", "4096", "65536"])
def test_hpacks_table_may_have_any_size(rpc: Serving, body: str, size: str) -> None:
    reduced = f"--header-table-size={size}"
    for sizes in ([reduced], [reduced, "--header-table-size=8192"]):  # two: it changes its mind at once
        said = tool("nghttp", "-v", "-d", body, *sizes, *GRPC, f"http://{rpc.address}/Test/Single")
        assert "grpc-status: 0" in said
    assert tool("node", str(SOURCES / "node_http2_client.js"), rpc.address, size, "application/grpc") == "0\n"


def test_grpc_web_is_told_that_this_is_another_protocol(rpc: Serving) -> None:
    said = tool("node", str(SOURCES / "node_http2_client.js"), rpc.address, "4096", "application/grpc-web+proto")
    assert said == "HTTP 415\n"


@slow_test
def test_many_connections_and_calls_get_a_response(rpc: Serving, body: str) -> None:
    said = tool("h2load", "-n10000", "-c100", "-m50", "-d", body, *GRPC, f"http://{rpc.address}/Test/Single")
    assert re.search(r"10000 succeeded, 0 failed, 0 errored", said)


def test_http_1_client_gets_an_http_1_error(rpc: Serving) -> None:
    said = tool("curl", "-sS", "-i", f"http://{rpc.address}/health")
    assert said.startswith("HTTP/1.1 400 Bad Request")
    assert "needs HTTP/2" in said
