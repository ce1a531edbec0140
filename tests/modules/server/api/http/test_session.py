"""A connection that speaks HTTP/1.1."""

import re
import weakref
from types import SimpleNamespace

import pytest

from raftkv.common.rpc.sockets.sources import Source
from raftkv.server.api.http.session import Http1Connection

REQUEST = b"GET /%d HTTP/1.1\r\nHost: a\r\n\r\n"


class Connection:
    """Notes what the session does."""

    common_name = ""
    source = Source("")
    is_going_away = False
    limits = SimpleNamespace(limiter=None)

    def __init__(self):
        self.done = []

    def write(self, data, sent=None):
        self.done.append(data)

    def set_responding(self, is_responding):
        self.done.append(is_responding)

    def leave(self):
        self.done.append("left")

    def respond(self, request, response):
        response.respond(200, request.path.encode())


@pytest.fixture
def connection():
    return Connection()


def test_pipelined_requests_get_their_responses_in_order(connection):
    session = Http1Connection(connection, connection.respond)
    session.received(b"".join(REQUEST % number for number in range(1000)))
    responses = b"".join(each for each in connection.done if isinstance(each, bytes))
    assert re.findall(rb"\r\n\r\n/(\d+)", responses) == [b"%d" % number for number in range(1000)]


HEAD = b"HEAD / HTTP/1.1\r\nHost: a\r\n"


@pytest.mark.parametrize(
    ("received", "body"),
    [(HEAD + b"Transfer-Encoding: chunked\r\n\r\nno size\r\n", b""), (HEAD + b"\r\nno request\r\n\r\n", b"illegal")],
)
def test_refusal_has_a_body_unless_the_request_is_head(connection, received, body):
    Http1Connection(connection, connection.respond).received(received)
    assert connection.done[-1] == "left"
    refusal = b"".join(each for each in connection.done if isinstance(each, bytes)).rpartition(b"HTTP/1.1 400")[2]
    assert refusal.partition(b"\r\n\r\n")[2][:7] == body


def test_bytes_after_the_last_request_do_not_end_it(connection):
    """Some clients send a newline after the body."""
    responses = []
    session = Http1Connection(connection, lambda request, response: responses.append(response))
    session.received(b"POST / HTTP/1.1\r\nHost: a\r\nConnection: close\r\nContent-Length: 1\r\n\r\n1\n")
    session.received(b"\n")
    assert connection.done == [True]
    responses[0].respond(200, b"written")
    sent = b"".join(each for each in connection.done if isinstance(each, bytes))
    assert (sent[:12], sent[-7:], connection.done[-1]) == (b"HTTP/1.1 200", b"written", "left")


def test_request_is_over_before_its_client_has_the_response(connection):
    """The client's next request may arrive at once, and must not be taken for the one that is over."""
    Http1Connection(connection, connection.respond).received(REQUEST % 1)
    assert connection.done[:2] == [True, False]


def test_session_is_freed_if_its_client_disconnects_while_a_request_begins(connection):
    """The thread that ends one response begins the next request, and another thread notices the disconnection."""
    session = Http1Connection(connection, connection.respond, cors=lambda _: reference().closed() or ())
    reference = weakref.ref(session)
    session.received(REQUEST % 1)
    del session
    assert reference() is None


def test_next_piece_may_be_sent_as_soon_as_one_has_been_taken(connection):
    def write(data, sent=None):
        connection.done.append(data)
        if sent is not None:
            sent()

    def respond(request, response):
        response.begin()
        response.send(b"piece", response.end)

    connection.write = write
    Http1Connection(connection, respond).received(REQUEST % 1)
    assert connection.done[-1] == b"0\r\n\r\n"


def test_late_piece_of_a_stream_that_has_ended_is_not_sent(connection):
    """One thread ends the stream while another one sends a piece."""
    responses = []

    def respond(request, response):
        response.begin()
        responses.append(response)

    session = Http1Connection(connection, respond)
    session.received(REQUEST % 1)
    first = responses[0]
    first.end()
    first.send(b"late")
    session.received(REQUEST % 2)
    first.send(b"later still")
    responses[1].send(b"piece")
    sent = b"".join(each for each in connection.done if isinstance(each, bytes))
    assert b"piece" in sent
    assert b"late" not in sent


def test_request_that_waits_when_its_client_disconnects_does_not_begin(connection):
    """Nobody would end it."""
    responses = []
    session = Http1Connection(connection, lambda request, response: responses.append(response))
    session.received(REQUEST % 1 + REQUEST % 2)
    session.closed()
    responses[0].respond(200, b"too late")
    assert len(responses) == 1


def test_response_is_ended_if_the_client_disconnects_while_it_begins(connection):
    ended = []

    def respond(request, response):
        session.closed()
        response.session.at_end(lambda: ended.append(request.path))

    session = Http1Connection(connection, respond)
    session.received(REQUEST % 1)
    assert ended == ["/1"]


def written(connection):
    return b"".join(each for each in connection.done if isinstance(each, bytes))


def test_half_closed_connection_ends_after_the_last_response(connection):
    responses = []
    session = Http1Connection(connection, lambda request, response: responses.append(response))
    session.received(REQUEST % 1 + REQUEST % 2 + b"\r\n")
    session.half_closed()
    for number in range(2):
        assert "left" not in connection.done
        responses[number].respond(200, b"")
    assert written(connection).count(b"HTTP/1.1 ") == 2
    assert connection.done[-1] == "left"


@pytest.mark.parametrize("has_begun", [False, True])
def test_half_close_cancels_a_request_that_may_wait_for_ever(connection, has_begun):
    responses, cancelled = [], []

    def handle(request, response):
        responses.append(response)
        if request.path == "/2":
            response.may_never_end = True
            response.session.at_end(lambda: cancelled.append(request.path))

    session = Http1Connection(connection, handle)
    session.received(REQUEST % 1 + REQUEST % 2)
    steps = [session.half_closed, lambda: responses[0].respond(200, b"")]
    for step in reversed(steps) if has_begun else steps:
        step()
    assert cancelled == ["/2"]
    assert connection.done[-1] == "left"


@pytest.mark.parametrize("piece", [1, 1000])
def test_empty_lines_between_requests_are_ignored(connection, piece):
    session = Http1Connection(connection, connection.respond)
    data = REQUEST % 1 + b"\r\n" + REQUEST % 2 + b"\n\r\n" + REQUEST % 3
    for start in range(0, len(data), piece):
        session.received(data[start : start + piece])
    assert re.findall(rb"HTTP/1.1 (\d+)", written(connection)) == [b"200"] * 3


@pytest.mark.parametrize(
    ("target", "expected"),
    [
        (b"http://b:1/c/d?e", ("/c/d", "e", b"b:1")),
        (b"HTTPS://[::1]?e", ("/", "e", b"[::1]")),
        (b"http://b", ("/", "", b"b")),
        (b"/http://b/c", ("/http://b/c", "", b"a")),
    ],
)
def test_whole_url_gives_the_path_and_the_host(connection, target, expected):
    requests = []
    session = Http1Connection(connection, lambda request, response: requests.append(request))
    session.received(b"GET %s HTTP/1.1\r\nHost: a\r\n\r\n" % target)
    assert [(each.path, each.query, dict(each.headers)[b"host"]) for each in requests] == [expected]


def test_connection_ends_after_a_request_with_a_length_and_chunks(connection):
    both = b"POST / HTTP/1.1\r\nHost: a\r\nContent-Length: 1\r\nTransfer-Encoding: chunked\r\n\r\n0\r\n\r\n"
    Http1Connection(connection, connection.respond).received(both + REQUEST % 2)
    assert re.findall(rb"HTTP/1.1 (\d+)", written(connection)) == [b"200"]
    assert connection.done[-1] == "left"
