"""Serves etcd's API as JSON over HTTP, for clients without gRPC: a POST to /v3/kv/range, for example.

Each request calls the gRPC method of its path, and the messages of the response are converted to JSON.
"""

import json
import logging
import re
import string
import threading
from collections.abc import Callable, Iterator
from http import HTTPStatus
from typing import Any, Final, cast

from google.protobuf import descriptor_pool, json_format
from google.protobuf.descriptor import FieldDescriptor, MethodDescriptor
from google.protobuf.message import Message
from google.protobuf.message_factory import GetMessageClass

from raftkv.common.rpc import StatusCode, headers
from raftkv.common.rpc.call import Call, fail_call
from raftkv.common.rpc.connection import RpcMethod
from raftkv.common.rpc.errors import RpcError
from raftkv.common.rpc.sockets.accounts import Account
from raftkv.core.state.etcd.responses import LargeResponse
from raftkv.server.api.http.session import HttpCaller, HttpRequest, Response
from raftkv.server.services.failures import NO_PASSWORD
from raftkv.server.services.host import RunInBackground
from raftkv.wire.etcd import election_pb2, lock_pb2, rpc_pb2  # noqa: F401 (they register the methods' descriptions)

log = logging.getLogger("raftkv")

_SERVICES: Final = {
    "kv": ("etcdserverpb.KV/", "Range Put DeleteRange Txn"),
    "lease": ("etcdserverpb.Lease/Lease", "Grant Revoke TimeToLive Leases KeepAlive"),
    "kv/lease": ("etcdserverpb.Lease/Lease", "Revoke TimeToLive Leases KeepAlive"),
    "cluster/member": ("etcdserverpb.Cluster/Member", "Add Remove Update List Promote"),
    "maintenance": ("etcdserverpb.Maintenance/", "Alarm Status Defragment Hash HashKV Snapshot Downgrade"),
    "auth": ("etcdserverpb.Auth/Auth", "Enable Disable Status"),
    "auth/user": ("etcdserverpb.Auth/User", "Add Get List Delete"),
    "auth/role": ("etcdserverpb.Auth/Role", "Add Get List Delete"),
    "lock": ("v3lockpb.Lock/", "Lock Unlock"),
    "election": ("v3electionpb.Election/", "Campaign Proclaim Leader Observe Resign"),
}
"""Start of a path -> (start of its gRPC method, the names with which both end). A path has them in lower case."""
PATHS: Final = {
    **{f"{path}/{name.lower()}": start + name for path, (start, names) in _SERVICES.items() for name in names.split()},
    "watch": "etcdserverpb.Watch/Watch",
    "kv/compaction": "etcdserverpb.KV/Compact",
    "maintenance/transfer-leadership": "etcdserverpb.Maintenance/MoveLeader",
    "auth/authenticate": "etcdserverpb.Auth/Authenticate",
    "auth/user/changepw": "etcdserverpb.Auth/UserChangePassword",
    "auth/user/grant": "etcdserverpb.Auth/UserGrantRole",
    "auth/user/revoke": "etcdserverpb.Auth/UserRevokeRole",
    "auth/role/grant": "etcdserverpb.Auth/RoleGrantPermission",
    "auth/role/revoke": "etcdserverpb.Auth/RoleRevokePermission",
}
_TOO_DEEP: Final = "the request is nested too deep"
_BASE64_DIGITS: Final = string.ascii_letters + string.digits + "+/"
_BASE64: Final = re.compile(rf"([{_BASE64_DIGITS}]*|[\w-]*)={{0,2}}", re.ASCII)
"""The standard alphabet, or the one for URLs, which newer versions of etcd accept as well."""
_LINE_ENDS: Final = "\r\n"
_JSON_TYPES: Final = {
    **{dict: "object", list: "array", str: "string", int: "number", float: "number", bool: "bool"},
    type(None): "null",
}
_NUMBER: Final = (int, float, str)
_FIELD_TYPES: Final = {
    FieldDescriptor.TYPE_MESSAGE: ("map[string]json.RawMessage", (dict,)),
    FieldDescriptor.TYPE_BYTES: ("[]uint8", (str,)),
    FieldDescriptor.TYPE_STRING: ("string", (str,)),
    FieldDescriptor.TYPE_BOOL: ("bool", (bool,)),
    FieldDescriptor.TYPE_INT64: ("int64", _NUMBER),
    FieldDescriptor.TYPE_UINT64: ("uint64", _NUMBER),
    FieldDescriptor.TYPE_ENUM: ("", _NUMBER),
}
"""Type of a field -> its name in etcd's errors, and the types of its values in JSON. Each enum has its own name."""
PREFIXES: Final = ("/v3/", "/v3beta/")
_ENDLESS: Final = frozenset(["Watch", "Observe", "Lock", "Campaign"])
"""The methods whose calls may last until their client cancels them."""

_HTTP_STATUSES: Final = {
    **dict.fromkeys((3, 9, 11), 400),
    **{16: 401, 7: 403, 5: 404, 6: 409, 10: 409, 8: 429, 12: 501, 14: 503, 4: 504, 1: 408},
}
"""gRPC status -> HTTP status. All others become 500."""


_NO_KEYS: Final = b'kvs":[{}]'
"""The placeholder for a list of keys in the JSON of a large response, which `json_pieces` replaces by the keys. The
text occurs nowhere else: a real KeyValue is never empty, and base64 has no such characters."""
_LARGE_BYTES: Final = 64 << 10
"""A background thread converts requests, and the responses of unary methods, if they have this size or more. Converting
many small objects may take seconds, during which the thread that reads all clients' connections would be blocked, or
the replica's lock would be held."""
_MAX_OBJECTS: Final = 100_000
"""The most objects in a body. A million would slow down all threads for so long that the leader would lose its
leadership."""
_MAX_VALUES: Final = 5 * _MAX_OBJECTS
"""The most fields and items of lists in a body. Decoded, each may take 20 times its size."""


class Gateway:
    def __init__(self, find: Callable[[str], RpcMethod | None], run_in_background: RunInBackground) -> None:
        """`find` returns the gRPC method of a path."""
        self.find = find
        self._run_in_background = run_in_background

    def handle(self, request: HttpRequest, response: Response) -> None:
        path = PATHS.get(request.path.split("/", 2)[2], "")
        method = self.find(f"/{path}")
        if request.method != "POST":
            response.refuse_method("POST", b'{"code":12,"message":"Method Not Allowed"}')
        elif method is None:
            response.respond(404, b'{"code":5,"message":"Not Found"}')
        else:
            description = descriptor_pool.Default().FindMethodByName(f"raftkv.{path.replace('/', '.')}")
            call = _JsonCall(response, description, request, self._run_in_background)
            response.may_never_end = description.name in _ENDLESS
            response.session.at_end(call.end)
            if len(request.body) < _LARGE_BYTES:
                _carry_out(method, call, request, description)
            else:
                call.in_background(lambda: _carry_out(method, call, request, description))


def _carry_out(method: RpcMethod, call: _JsonCall, request: HttpRequest, description: MethodDescriptor) -> None:
    try:
        messages = _messages_in(request.body, description)
        receiver = method.begin(cast(Call, call))
        for message in messages:
            receiver.received(message)
        receiver.closed()
    except ValueError as error:
        # etcd's gateway gives no status to an error in a stream of requests, so clients get UNKNOWN
        call.finish(StatusCode.UNKNOWN if description.client_streaming else StatusCode.INVALID_ARGUMENT, str(error))
    except RpcError as error:
        fail_call(call, error)
    finally:
        request.release_body()


class _JsonCall(HttpCaller):
    """Replaces the call object of a gRPC method (rpc.call.Call) for a client that uses JSON.

    The HTTP headers of a stream are sent only with the first response. Some clients expect to get every event that
    happens after they have received the headers. But a watch begins only with its first response, so earlier headers
    would promise too much."""

    def __init__(
        self, response: Response, method: MethodDescriptor, request: HttpRequest, run_in_background: RunInBackground
    ) -> None:
        super().__init__(request)
        self._run_in_background = run_in_background
        self._response = response
        self._response_type = GetMessageClass(method.output_type)
        requires_leader = (b"grpc-metadata-hasleader", b"true") in request.headers
        fields = {b"user-agent": self._headers.get(b"user-agent", b"")} | (
            {b"hasleader": b"true"} if requires_leader else {}
        )
        self.request = headers.RequestHeaders("", None, "identity", fields)
        self.code = StatusCode.CANCELLED
        self._lock = threading.Lock()  # guards the rest
        self._has_begun = False
        self._is_over = False
        self._callbacks: list[Callable[[], None]] = []

    @property
    def account(self) -> Account:
        return self._response.session.account

    def is_active(self) -> bool:
        return not self._is_over

    def time_remaining(self) -> float | None:
        return None

    def add_callback(self, callback: Callable[[], None]) -> bool:
        with self._lock:
            if not self._is_over:
                self._callbacks.append(callback)
            return not self._is_over

    def hold(self, size: int) -> None: ...
    def release(self, size: int) -> None: ...

    def send(self, data: bytes, sent: Callable[[], None] | None = None) -> None:
        self.send_json(_dump({"result": self._decode(data)}) + b"\n", sent)

    def respond(self, data: bytes) -> None:
        def convert() -> None:
            self._response.respond(200, _dump(self._decode(data)))
            self.end()

        self.code = StatusCode.OK
        if len(data) < _LARGE_BYTES:
            convert()
        else:
            self.in_background(convert)

    def json_pieces(self, response: LargeResponse) -> Iterator[bytes]:
        """Convert a large response piece by piece, for `send_json`. Ends the call after the last piece."""
        left_out = response.left_out()
        names = ["kvs" if isinstance(place, rpc_pb2.RangeResponse) else "prev_kvs" for place, _ in left_out]
        for (place, _), name in zip(left_out, names, strict=True):
            getattr(place, name).add()
        first, *others = _dump(_as_dict(response.message)).split(_NO_KEYS)
        yield first
        for (place, found), name, following in zip(left_out, names, others, strict=True):
            separator = b'kvs":['
            for piece in found.pieces():
                yield separator + _dump(_as_dict(type(place).FromString(piece))[name])[1:-1]
                separator = b","
            yield b"]" + following
        self.finish()

    def send_json(self, piece: bytes, sent: Callable[[], None] | None) -> None:
        self._begin()
        self._response.send(piece, sent)

    def in_background(self, work: Callable[[], None]) -> None:
        self._run_in_background(lambda: self.attempt(work))

    def attempt(self, work: Callable[[], None]) -> None:
        try:
            work()
        except Exception:
            log.exception("a call has failed for a reason that is a bug")
            self.cancel()

    def cancel(self) -> None:
        self._response.session.abort()
        self.end()

    def finish(self, code: StatusCode = StatusCode.OK, details: str = "", had_no_effect: bool = False) -> None:
        self.code = code
        number = code.value[0]
        # This refusal has the code UNKNOWN, as in etcd. But the status 500 would report a fault of the node.
        status = 400 if details == NO_PASSWORD.details else _HTTP_STATUSES.get(number, 500)
        if code is StatusCode.OK:
            self._begin()
            self._response.end()
        elif self._has_begun:
            error = {"code": number, "grpc_code": number, "http_code": status, "message": details}
            self._response.send(_dump({"error": {**error, "http_status": HTTPStatus(status).phrase}}) + b"\n")
            self._response.end()
        else:
            self._response.respond(status, _dump({"error": details, "message": details, "code": number}))
        self.end()

    def end(self) -> None:
        """The call has ended: it has been responded to, or the client has disconnected."""
        with self._lock:
            self._is_over = True
            callbacks, self._callbacks = self._callbacks, []
        for callback in callbacks:
            callback()

    def _begin(self) -> None:
        with self._lock:
            is_first, self._has_begun = not self._has_begun, True
        if is_first:
            self._response.begin()

    def _decode(self, data: bytes) -> dict[str, Any]:
        return _as_dict(self._response_type.FromString(data))


# ---- JSON ------------------------------------------------------------------------------------------------------------


def _messages_in(body: bytes, method: MethodDescriptor) -> list[bytes]:
    """Convert the JSON requests in a body to encoded protobuf messages. If the method takes a single request, return
    only the first one, or an empty one if there is none. Raises ValueError."""
    request_type = GetMessageClass(method.input_type)
    try:
        objects = list(_objects_in(body))
    except ValueError as error:
        raise ValueError(f"the body can't be decoded as JSON: {error}") from None
    if not method.client_streaming:
        objects = [*objects, {}][:1]
    try:
        return [_decode(request_type, fields).SerializeToString() for fields in objects]
    except (json_format.ParseError, OverflowError) as error:  # OverflowError: an infinite number for an enum
        raise ValueError(str(error)) from None
    except UnicodeEncodeError:
        raise ValueError("the text has half of a surrogate pair") from None
    except RecursionError:
        raise ValueError(_TOO_DEEP) from None


def _objects_in(body: bytes) -> Iterator[Any]:
    """Decode the sequence of JSON values in a body. Raises ValueError."""
    if body.count(b"{") > _MAX_OBJECTS or body.count(b"[") + body.count(b",") > _MAX_VALUES:
        raise ValueError("it has too many objects")
    text = body.decode().rstrip()
    decoder = json.JSONDecoder()
    position = 0
    while position < len(text):
        if text[position].isspace():
            position += 1
            continue
        try:
            value, position = decoder.raw_decode(text, position)
        except RecursionError:
            raise ValueError(_TOO_DEEP) from None
        yield value
        if not isinstance(value, dict):
            return  # this is no request, and millions of numbers may follow


def _decode(request_type: type[Message], fields: Any) -> Message:
    """Convert a JSON object to a request. Raises ParseError."""
    if not isinstance(fields, dict):
        raise json_format.ParseError("the request is not a JSON object")
    _normalize(request_type.DESCRIPTOR, fields)
    return json_format.ParseDict(fields, request_type(), ignore_unknown_fields=True)


def _normalize(descriptor: Any, fields: dict[str, Any]) -> None:
    """Check the fields, and rewrite their base64 in place for ParseDict.

    Raises ParseError, with etcd's text, for values of a wrong type, and for what ParseDict would silently accept:
    unknown enum values, and invalid base64. (It adds missing padding, so a key that the client forgot to encode would
    become another key.) Raises UnicodeEncodeError for text with an unpaired surrogate. If protobuf looked up a field or
    enum value by such text, it would raise an exception that the server takes for a bug in the node."""
    for name, value in fields.items():
        name.encode()
        field = descriptor.fields_by_name.get(name) or descriptor.fields_by_camelcase_name.get(name)
        if field is None or value is None:
            continue
        is_repeated = field.default_value == []  # the only test that works in all versions of protobuf
        if is_repeated and not isinstance(value, list):
            raise _wrong_type(value, "[]json.RawMessage")
        fields[name] = [_normalized(field, each) for each in value] if is_repeated else _normalized(field, value)


def _normalized(field: Any, value: Any) -> Any:
    if type(value) not in _FIELD_TYPES[field.type][1]:
        raise _wrong_type(value, _go_type(field))
    if field.message_type is not None:
        _normalize(field.message_type, value)
    elif isinstance(value, str):
        if field.type == FieldDescriptor.TYPE_BYTES:
            return _url_safe_base64(value)
        _check_text(field, value)
    return value


def _url_safe_base64(text: str) -> str:
    """Check base64, and convert it to the URL-safe alphabet. ParseDict decodes with `urlsafe_b64decode`, and Python
    3.15 warns that this function will discard "+" and "/"."""
    data = text.replace("\n", "").replace("\r", "")
    if len(data) % 4 or not _BASE64.fullmatch(data):
        raise json_format.ParseError(f"illegal base64 data at input byte {_illegal_byte(text)}")
    return data.replace("+", "-").replace("/", "_")


def _check_text(field: Any, text: str) -> None:
    text.encode()
    if field.enum_type:
        if text not in field.enum_type.values_by_name and not text.isdecimal():
            raise json_format.ParseError(f'unknown value "{text}" for enum {_go_type(field)}')
    elif field.type != FieldDescriptor.TYPE_STRING and not text.removeprefix("-").isdecimal():
        raise _wrong_type(text, _go_type(field))


def _illegal_byte(text: str) -> int:
    """Return the position that Go's decoder reports for invalid base64."""
    rest = text.lstrip(_BASE64_DIGITS + _LINE_ENDS)
    start = text[: len(text) - len(rest)]
    digits = sum(map(start.count, _BASE64_DIGITS)) % 4
    if not rest:
        return len(start) - digits
    if digits < 2 or rest[0] != "=":
        return len(start)
    rest = rest[1:].lstrip(_LINE_ENDS)
    if digits == 2 and rest:
        if rest[0] != "=":
            return len(text) - len(rest) - 1
        rest = rest[1:].lstrip(_LINE_ENDS)
    return len(text) - len(rest)


def _wrong_type(value: Any, go_type: str) -> json_format.ParseError:
    return json_format.ParseError(f"json: cannot unmarshal {_JSON_TYPES[type(value)]} into Go value of type {go_type}")


def _go_type(field: Any) -> str:
    if not field.enum_type:
        return _FIELD_TYPES[field.type][0]
    package, _, name = field.enum_type.full_name.removeprefix("raftkv.").partition(".")
    return f"{package}.{name.replace('.', '_')}"


def _as_dict(message: Message) -> dict[str, Any]:
    return json_format.MessageToDict(message, preserving_proto_field_name=True)


def _dump(value: object) -> bytes:
    return json.dumps(value, separators=(",", ":")).encode()
