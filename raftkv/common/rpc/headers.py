"""Encodes and decodes gRPC's HTTP/2 headers (specification: "gRPC over HTTP2"): methods, deadlines, statuses.

Headers sent by this package do not use HPACK's dynamic table. So the same bytes can be sent each time, and are encoded
only once. Received headers may use the table. A client without deadlines sends the same few bytes for each call, which
refer to entries of the table. While the table does not change, these bytes have the same meaning, so the decoded
request is cached.
"""

from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass
from functools import lru_cache
from itertools import chain
from typing import Final
from urllib.parse import quote, unquote

from raftkv.common.rpc import StatusCode
from raftkv.common.rpc.errors import TRAILER, RpcError, no_effect
from raftkv.common.rpc.hpack import ENTRY_BYTES, Decoder, Field
from raftkv.common.rpc.messages import ENCODINGS, MAX_HEADER_BYTES

_ATTACHMENT: Final = "refusal-attachment"
_MAX_DETAILS_BYTES: Final = 2000
"""The longest details of a status. Their encoded form may be three times as long, and if a status has more than 8 KB,
grpcio reports RESOURCE_EXHAUSTED instead."""
_MAX_REMEMBERED: Final = 100
_ENOUGH_FIELDS: Final = MAX_HEADER_BYTES // ENTRY_BYTES + 1
"""This many fields exceed MAX_HEADER_BYTES in any case, so no more are checked. Otherwise a client could make the
server check hundreds of thousands of fields by sending references of one byte each."""
_USUAL_BYTES: Final = 4096
_USUAL_FIELDS: Final = 50
"""Larger header blocks are not cached, because a client could fill the memory with them."""
_UNITS: Final = dict(zip(b"HMSmun", (3600.0, 60.0, 1.0, 1e-3, 1e-6, 1e-9), strict=True))
"""The last byte of a timeout -> seconds."""
_CODES: Final[Mapping[str, StatusCode]] = {str(code.value[0]): code for code in StatusCode}
_GRPC: Final = "application/grpc"
_TIMEOUT: Final = b"grpc-timeout"
_OF_CONNECTIONS: Final = frozenset(
    [b"connection", b"proxy-connection", b"keep-alive", b"transfer-encoding", b"upgrade"]
)
"""Fields of HTTP/1.1 that are not allowed in HTTP/2."""
_OF_REQUESTS: Final = frozenset([b":method", b":scheme", b":path", b":authority"])


@dataclass(frozen=True, slots=True)
class RequestHeaders:
    """The headers with which a call begins."""

    path: str
    timeout: float | None
    """Seconds until the client gives up; None if it has set no valid deadline."""
    encoding: str
    """The compression of messages that are marked as compressed."""
    fields: Mapping[bytes, bytes]
    refusal: bytes | None = None
    """If the call must be refused, the headers of the response. Empty bytes mean that the stream has to be reset with
    PROTOCOL_ERROR."""
    is_grpc: bool = True
    """False for any other request, such as one for a web page. `path` then includes the query."""


class Reader:
    """Decodes the headers of the requests on one connection."""

    __slots__ = ("_decoder", "_latest", "_requests")

    def __init__(self) -> None:
        self._decoder = Decoder()
        self._requests: dict[bytes, RequestHeaders] | None = None
        """Header block -> decoded request. Cleared whenever the decoder's dynamic table may have changed."""
        self._latest: tuple[list[Field], RequestHeaders] | None = None
        """The fields of the latest call without its timeout, and the request that they stand for."""

    def request(self, block: bytes) -> RequestHeaders:
        """Decode the header block of a request. Raises ProtocolError."""
        if self._requests is not None:
            known = self._requests.get(block)
            if known is not None:
                return known
        fields = self._decoder.decode(block)[:_ENOUGH_FIELDS]
        is_usual = len(fields) <= _USUAL_FIELDS and len(block) <= _USUAL_BYTES
        timeout = _remove_timeouts(fields)
        if self._latest is not None and self._latest[0] == fields:
            request = self._latest[1]
        elif is_usual:
            request = _request(tuple(fields))
            self._latest = fields, request
        else:
            request = _request.__wrapped__(tuple(fields))
        if timeout is not None:  # almost every call with a deadline has a new timeout, which changes the table
            self._requests = None
            seconds = _seconds(timeout)
            return RequestHeaders(
                request.path, seconds, request.encoding, request.fields, request.refusal, request.is_grpc
            )
        if not _keeps_table(block):
            self._requests = None
        elif is_usual:
            if self._requests is None:
                self._requests = {}
            if len(self._requests) < _MAX_REMEMBERED:
                self._requests[block] = request
        return request


def _remove_timeouts(fields: list[Field]) -> bytes | None:
    """Remove the timeouts from the fields. Returns the last one, or None."""
    timeout = None
    for position in range(len(fields) - 1, -1, -1):
        name, value = fields[position]
        if name == _TIMEOUT:
            timeout = value if timeout is None else timeout
            fields.pop(position)
    return timeout


def _keeps_table(block: bytes) -> bool:
    """Whether the block certainly does not change the dynamic table, because it consists only of references of one byte
    (RFC 7541, section 6.1). These have the highest bit set, and 0xff begins a longer one."""
    return min(block, default=0) >= 0x80 and b"\xff" not in block


@lru_cache(maxsize=200)  # clients send the same fields again and again
def _request(pairs: tuple[Field, ...]) -> RequestHeaders:
    """Check and convert the headers of a call, without its timeout."""
    fields = dict(pairs)
    path = fields.get(b":path", b"").decode("latin-1")
    encoding = fields.get(b"grpc-encoding", b"identity").decode("latin-1")
    refusal = None
    kind = fields.get(b"content-type", b"").decode("latin-1")
    is_grpc = fields.get(b":method") == b"POST" and (kind == _GRPC or kind.startswith((_GRPC + "+", _GRPC + ";")))
    size = sum(map(len, chain.from_iterable(pairs))) + ENTRY_BYTES * len(pairs)
    if size > MAX_HEADER_BYTES:
        error = no_effect(StatusCode.RESOURCE_EXHAUSTED, f"the call has more than {MAX_HEADER_BYTES} bytes of headers")
        head = BEGIN_RESPONSE if is_grpc else begin_response(431)
        refusal = head + end_with(error.code, error.details, error.had_no_effect)
    elif _is_malformed(pairs, fields):
        refusal = b""
    elif is_grpc and encoding != "identity" and encoding not in ENCODINGS:
        error = no_effect(
            StatusCode.UNIMPLEMENTED, f"messages may be compressed with {' or '.join(ENCODINGS)}, not with {encoding}"
        )
        refusal = BEGIN_RESPONSE + _ACCEPTED + end_with(error.code, error.details, error.had_no_effect)
    return RequestHeaders(path, None, encoding, fields, refusal, is_grpc)


def _is_malformed(pairs: tuple[Field, ...], fields: Mapping[bytes, bytes]) -> bool:
    """Whether the headers violate RFC 9113, sections 8.2 and 8.3.1."""
    if b":method" not in fields or b":scheme" not in fields or not fields.get(b":path"):
        return True
    if not _OF_CONNECTIONS.isdisjoint(fields) or fields.get(b"te", b"trailers") != b"trailers":
        return True
    names = [name for name, _ in pairs]
    special = [name for name in names if name[:1] == b":"]
    is_ordered = names[: len(special)] == special and len(special) == len(_OF_REQUESTS.intersection(special))
    return not is_ordered or b"".join(names) != b"".join(names).lower()


def _seconds(timeout: bytes) -> float | None:
    """Parse a timeout, which has up to eight digits and a unit. Returns None if it is invalid."""
    digits = len(timeout) - 1
    number = 0
    if not 1 <= digits <= 8:
        return None
    for position in range(digits):
        digit = timeout[position] - 0x30
        if not 0 <= digit <= 9:
            return None
        number = 10 * number + digit
    unit = _UNITS.get(timeout[digits])
    return None if unit is None else number * unit


# ---- encoding --------------------------------------------------------------------------------------------------------


def _encode(fields: Iterable[tuple[str, str]]) -> bytes:
    """Encode each field as a literal that the peer does not add to its table (RFC 7541, section 6.2.2)."""
    return b"".join([b"\0" + _string(name) + _string(value) for name, value in fields])


def _string(text: str) -> bytes:
    """Encode a string without Huffman coding (RFC 7541, sections 5.1 and 5.2)."""
    data = text.encode("latin-1")
    size = len(data)
    if size < 127:
        return bytes([size]) + data
    size -= 127
    length = bytearray([127])
    while size >= 128:
        length.append(size & 127 | 128)
        size >>= 7
    length.append(size)
    return bytes(length) + data


BEGIN_RESPONSE: Final = b"\x88" + _encode([("content-type", _GRPC)])
"""The headers before the messages of a response. The first byte is `:status: 200`, number 8 of HPACK's static table."""
END_WELL: Final = _encode([("grpc-status", "0")])
_ACCEPTED: Final = _encode([("grpc-accept-encoding", ",".join(["identity", *ENCODINGS]))])


def begin_response(status: int, fields: Iterable[tuple[str, str]] = ()) -> bytes:
    """Encode the headers of the response to a request that is not gRPC. The names have to be in lower case."""
    return _encode([(":status", str(status)), *fields])


def end_with(code: StatusCode, details: str, had_no_effect: bool = False) -> bytes:
    """Encode the trailers that end a response."""
    fields = [("grpc-status", str(code.value[0]))]
    if details:
        text = quote(shortened(details), safe=_PRINTABLE)
        fields += ("grpc-message", text), (TRAILER, "none" if had_no_effect else "unknown")
    return _encode(fields)


def attach(data: bytes) -> bytes:
    """Encode the trailers for `RpcError.attachment`."""
    return _encode(trailers_for(data))


def trailers_for(attachment: bytes) -> tuple[tuple[str, str], ...]:
    """Return the extra trailer that carries `RpcError.attachment`; no trailer if the attachment is empty, or too large
    for the caller to receive."""
    return ((_ATTACHMENT, attachment.hex()),) if 0 < len(attachment) < MAX_HEADER_BYTES // 3 else ()


def attachment_in(trailers: Mapping[str, str]) -> bytes:
    try:
        return bytes.fromhex(trailers.get(_ATTACHMENT, ""))
    except ValueError:
        return b""


def shortened(details: str) -> str:
    return details.encode(errors="replace")[:_MAX_DETAILS_BYTES].decode(errors="ignore")


_PRINTABLE: Final = "".join(chr(number) for number in range(0x20, 0x7F) if chr(number) != "%")


def begin_call(
    path: str, authority: str, agent: str, scheme: str = "http", metadata: Sequence[tuple[str, str]] = ()
) -> bytes:
    """Encode the headers of a call without a deadline."""
    fields = [
        (":method", "POST"),
        (":scheme", scheme),
        (":path", path),
        (":authority", quote(authority, safe=_PRINTABLE)),  # as grpcio does: a host name may have non-ASCII letters
        ("te", "trailers"),
        ("content-type", _GRPC),
        ("user-agent", agent),
        *metadata,
    ]
    return _encode(fields)


# ---- received responses ----------------------------------------------------------------------------------------------

PROXY_ERROR: Final = "a proxy or web server responds with HTTP status"
_BY_HTTP_STATUS: Final = {
    "400": StatusCode.INTERNAL,
    "401": StatusCode.UNAUTHENTICATED,
    "403": StatusCode.PERMISSION_DENIED,
    "404": StatusCode.UNIMPLEMENTED,
    "429": StatusCode.UNAVAILABLE,
    "502": StatusCode.UNAVAILABLE,
    "503": StatusCode.UNAVAILABLE,
    "504": StatusCode.UNAVAILABLE,
}
"""gRPC's own table ("HTTP to gRPC Status Code Mapping"). All others: UNKNOWN."""


def status_in(pairs: Iterable[Field]) -> RpcError | None:
    """Return the status if these headers end a response. Returns None if they begin it, or are informational
    (1xx)."""
    fields = {name.decode("latin-1"): value.decode("latin-1") for name, value in pairs}
    if "grpc-status" in fields:
        code = _CODES.get(fields["grpc-status"], StatusCode.UNKNOWN)
        error = RpcError(code, unquote(fields.get("grpc-message", "")), had_no_effect=fields.get(TRAILER) == "none")
        if _ATTACHMENT in fields:
            error.attachment = attachment_in(fields)
        return error
    status = fields.get(":status", "200")
    kind = fields.get("content-type", _GRPC)
    if status.startswith("1") or (status == "200" and kind.startswith(_GRPC)):
        return None
    if status == "200":
        return RpcError(StatusCode.UNKNOWN, f"not a gRPC server: HTTP status 200, content type {kind}")
    return proxy_error(status, fields.get("content-type", ""))


def proxy_error(status: str, content_type: str = "") -> RpcError:
    """Return the error for a response with this HTTP status. Such a response comes from a proxy, since a node responds
    to every gRPC call with 200. The error therefore does not tell whether the messages already sent have had an
    effect."""
    kind = content_type and f", content type {content_type.partition(';')[0]}"
    return RpcError(_BY_HTTP_STATUS.get(status, StatusCode.UNKNOWN), f"{PROXY_ERROR} {status}{kind}")
