"""The headers of gRPC calls. The package `hpack` checks how they are encoded."""

import tracemalloc
from contextlib import suppress

import hpack
import pytest
from hypothesis import example, given
from hypothesis import strategies as st

from raftkv.common.rpc import StatusCode, headers
from raftkv.common.rpc import hpack as hpack_module
from raftkv.common.rpc.frames import ProtocolError
from raftkv.common.rpc.headers import Reader
from raftkv.common.rpc.hpack import Decoder
from tests.support.long_tests import slow_test

USUAL = [(":method", "POST"), (":scheme", "http"), ("te", "trailers"), ("content-type", "application/grpc")]


def decoded(block: bytes) -> dict[str, str]:
    return {str(name): str(value) for name, value in hpack.Decoder().decode(block)}


@given(st.text("abc/", max_size=300), st.text("abc:1", max_size=300))
def test_request_headers_are_valid_hpack(path: str, authority: str) -> None:
    fields = decoded(headers.begin_call(path, authority, "me"))
    assert fields == dict(USUAL) | {":path": path, ":authority": authority, "user-agent": "me"}
    request = Reader().request(headers.begin_call("/" + path, authority, "me"))
    assert (request.path, request.timeout, request.refusal) == ("/" + path, None, None)


@pytest.mark.parametrize(
    ("address", "authority"),
    [("żółw.example:50051", "%C5%BC%C3%B3%C5%82w.example:50051"), ("[::1]:50051", "[::1]:50051")],
)
def test_host_names_may_have_any_letters(address: str, authority: str) -> None:
    assert decoded(headers.begin_call("/a", address, "me"))[":authority"] == authority


@given(st.sampled_from(list(StatusCode)), st.text(max_size=100))
@example(StatusCode.NOT_FOUND, "100 % 'größer'\n\x00\x7f")
@slow_test
def test_trailers_are_valid_hpack(code: StatusCode, details: str) -> None:
    block = headers.end_with(code, details)
    fields = decoded(block)
    assert fields["grpc-status"] == str(code.value[0])
    assert all(" " <= letter <= "~" for letter in fields.get("grpc-message", ""))
    status = headers.status_in(Decoder().decode(block))
    assert (status.code, status.details) == (code, details)


@pytest.mark.parametrize("details", ["é" * 100_000, "x" + "é" * 100_000, "\ud800"])
def test_long_details_are_cut_to_what_all_clients_take(details: str) -> None:
    block = headers.end_with(StatusCode.NOT_FOUND, details)
    assert len(block) < 8000
    status = headers.status_in(Decoder().decode(block))
    assert status is not None
    assert details.encode(errors="replace").decode().startswith(status.details)


def test_constant_response_headers_are_valid_hpack() -> None:
    assert decoded(headers.BEGIN_RESPONSE) == {":status": "200", "content-type": "application/grpc"}
    assert headers.status_in(Decoder().decode(headers.BEGIN_RESPONSE)) is None
    status = headers.status_in(Decoder().decode(headers.END_WELL))
    assert (status.code, status.details) == (StatusCode.OK, "")


@pytest.mark.parametrize(
    ("fields", "code", "says"),
    [
        (
            [(b":status", b"502"), (b"content-type", b"text/html")],
            StatusCode.UNAVAILABLE,
            "502, content type text/html",
        ),
        ([(b":status", b"404")], StatusCode.UNIMPLEMENTED, "HTTP status 404"),
        ([(b":status", b"418")], StatusCode.UNKNOWN, "HTTP status 418"),
        ([(b":status", b"200"), (b"content-type", b"text/html")], StatusCode.UNKNOWN, "content type text/html"),
        ([(b"grpc-status", b"77")], StatusCode.UNKNOWN, ""),
    ],
)
def test_http_error_becomes_a_status_that_names_it(
    fields: list[tuple[bytes, bytes]], code: StatusCode, says: str
) -> None:
    status = headers.status_in(fields)
    assert status is not None
    assert status.code is code
    assert says in status.details


def test_informational_headers_are_not_a_status() -> None:
    assert headers.status_in([(b":status", b"103"), (b"link", b"x")]) is None


@pytest.mark.parametrize(
    ("timeout", "seconds"),
    [
        ("20S", 20.0),
        ("3H", 10_800.0),
        ("1500m", 1.5),
        ("99999999n", 0.099999999),
        ("S", None),
        ("5", None),
        ("-5S", None),
        ("5x", None),
        ("1" * 400 + "H", None),
        ("1" * 5000 + "S", None),
    ],
)
def test_timeout_has_up_to_eight_digits_and_a_unit(timeout: str, seconds: float | None) -> None:
    """What is none counts for nothing. Some numbers are too long for Python, too."""
    block = hpack.Encoder().encode([*USUAL, (":path", "/a"), ("grpc-timeout", timeout)])
    assert Reader().request(block).timeout == pytest.approx(seconds)


REQUEST = [*USUAL[:2], (":path", "/a"), *USUAL[2:]]


@pytest.mark.parametrize(
    ("fields", "response"),
    [
        ([(":method", "GET"), *REQUEST[1:], ("x", "y" * 17_000)], {":status": "431"}),
        ([*REQUEST, ("x", "y" * 17_000)], {"grpc-status": "8"}),
        (
            [*REQUEST, ("grpc-encoding", "snappy")],
            {"grpc-status": "12", "grpc-accept-encoding": "identity,gzip,deflate"},
        ),
    ],
)
def test_unsupported_request_is_refused_with_the_reason(
    fields: list[tuple[str, str]], response: dict[str, str]
) -> None:
    request = Reader().request(hpack.Encoder().encode(fields))
    assert request.refusal is not None
    assert response.items() <= decoded(request.refusal).items()


@pytest.mark.parametrize(
    "fields",
    [
        [(":method", "GET"), *REQUEST[1:]],
        [*REQUEST[:4], ("content-type", "application/grpc-web+proto")],
        [*REQUEST[:4], ("content-type", "application/grpcx"), ("grpc-timeout", "1S")],
    ],
)
def test_other_requests_are_told_from_those_of_grpc(fields: list[tuple[str, str]]) -> None:
    assert not Reader().request(hpack.Encoder().encode(fields)).is_grpc


@pytest.mark.parametrize("kind", ["application/grpc", "application/grpc+proto", "application/grpc;charset=utf-8"])
def test_all_content_types_of_grpc_are_accepted(kind: str) -> None:
    block = hpack.Encoder().encode([*USUAL[:2], (":path", "/a"), ("content-type", kind)])
    assert Reader().request(block).refusal is None


@pytest.mark.parametrize(
    "fields",
    [
        REQUEST[1:2],
        [*USUAL[:2], (":path", "")],
        [REQUEST[0], *REQUEST],
        [("x", "y"), *REQUEST],
        [*REQUEST, (":new", "x")],
        [*REQUEST, ("Upper", "x")],
        [*REQUEST, ("connection", "close")],
        [*REQUEST, ("te", "gzip")],
    ],
)
def test_request_that_violates_http2_is_malformed(fields: list[tuple[str, str]]) -> None:
    assert Reader().request(hpack.Encoder().encode(fields)).refusal == b""


FIELDS = st.lists(
    st.tuples(st.sampled_from(["grpc-timeout", "user-agent", "x"]), st.sampled_from(["1S", "2S", "/a", "/b"]))
)


@given(st.lists(st.tuples(st.sampled_from(["/a", "/b"]), FIELDS), max_size=12))
def test_cached_requests_follow_changes_of_the_table(calls: list[tuple[str, list[tuple[str, str]]]]) -> None:
    """What a block has meant before is looked up, but new entries in HPACK's table change what its references mean."""
    encoder, reader = hpack.Encoder(), Reader()
    for path, fields in calls:
        for _ in range(2):
            request = reader.request(encoder.encode([*USUAL[:2], (":path", path), *fields]))
            assert request.path == path
            assert request.timeout == {"1S": 1.0, "2S": 2.0}.get(dict(fields).get("grpc-timeout", ""))


@given(st.lists(st.binary(max_size=40)))
def test_random_headers_raise_only_protocol_errors(blocks: list[bytes]) -> None:
    reader = Reader()
    for block in blocks:
        with suppress(ProtocolError):
            reader.request(block)


def test_large_headers_are_not_remembered() -> None:
    """A client could fill the memory with them."""
    encoder, reader = hpack.Encoder(), Reader()
    remembered = headers._request.cache_info().currsize, hpack_module._decompress.cache_info().currsize
    for fields in ([("x", "y" * 15_000)], [("x", "y")] * 200):
        block = encoder.encode([*REQUEST, *fields])
        assert reader.request(block).path == reader.request(encoder.encode([*REQUEST, *fields])).path == "/a"
    assert not reader._requests
    assert headers._request.cache_info().currsize == remembered[0]
    assert hpack_module._decompress.cache_info().currsize <= remembered[1] + 10


def test_references_count_towards_the_header_limit() -> None:
    """A few bytes may stand for very many. The next call is read as before."""
    encoder, reader = hpack.Encoder(), Reader()
    large = ("x", "y" * 3000)
    assert reader.request(encoder.encode([*REQUEST, large])).refusal is None
    block = encoder.encode([*REQUEST, *[large] * 1000])
    assert len(block) < 2000
    assert reader.request(block).refusal
    assert reader.request(encoder.encode(REQUEST)).refusal is None


def test_headers_that_expand_to_gigabytes_take_neither_memory_nor_time() -> None:
    """Each byte refers to a name of almost 4 KB."""
    encoder, reader = hpack.Encoder(), Reader()
    reader.request(encoder.encode([*REQUEST, ("x" * 3900, "y")]))
    block = encoder.encode(REQUEST) + b"\xbe" * 30_000
    tracemalloc.start()
    try:
        assert reader.request(block).refusal
        assert tracemalloc.get_traced_memory()[1] < 5 << 20
    finally:
        tracemalloc.stop()


def test_last_timeout_counts_and_calls_differ_only_by_their_own_fields() -> None:
    reader, encoder = Reader(), hpack.Encoder()
    for token, timeouts, seconds in [("a", ["1S", "2S"], 2), ("a", ["3S"], 3), ("b", ["3S"], 3), ("b", [], None)]:
        fields = [*REQUEST, *(("grpc-timeout", timeout) for timeout in timeouts), ("token", token)]
        request = reader.request(encoder.encode(fields))
        assert (request.timeout, request.fields[b"token"]) == (seconds, token.encode())
        assert b"grpc-timeout" not in request.fields
