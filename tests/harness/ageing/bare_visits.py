"""Short-lived clients without the library. Each begins one kind of call, and ends it in one of several ways."""

import json
import socket
import ssl
import struct
from base64 import b64encode
from contextlib import contextmanager, suppress

import hpack

from raftkv.common.protocol import relay
from raftkv.common.rpc import frames, messages
from raftkv.common.rpc.frames import END_HEADERS, END_STREAM, frame
from raftkv.wire import raft_pb2 as wire
from raftkv.wire.etcd import election_pb2, lock_pb2
from raftkv.wire.etcd import rpc_pb2 as rpc
from tests.support.bare_rpc import Bare, message

SMALL, LARGE, TAKEN = b"shop/small", b"shop/large", b"shop/taken"
"""Two keys, and the name of a lock and an election for which all visitors have to wait."""
_LEASE = 4711
"""The lease of the visitors that wait."""
_ANNOUNCED_BYTES = 1 << 20
"""The size of a request that stays incomplete. On a node with little memory, it has to wait for its turn."""
_GRPC = ("te", "trailers"), ("content-type", "application/grpc")
_STREAMS = 12
"""So many large responses fill the buffers of a connection."""


def prepare(client, door):
    """Create what the visitors expect."""
    client.set(SMALL, "1")
    client.set(LARGE, bytes(500_000))
    client.set(TAKEN + b"/holder", "")
    with door.http2() as bare:
        _begin(bare, 1, "POST", "/etcdserverpb.Lease/LeaseGrant", _GRPC)
        bare.say(message(1, rpc.LeaseGrantRequest(ID=_LEASE, TTL=86400).SerializeToString(), END_STREAM))
        assert bare.read_response(1)[1]["grpc-status"] == "0"


class Door:
    """Connects to a node, with TLS if there is a profile."""

    def __init__(self, address, profile=None, version=ssl.TLSVersion.TLSv1_3):
        self._host, _, self._port = address.rpartition(":")
        self._context = None
        if profile is not None:
            self._context = ssl.create_default_context(cafile=profile / "ca.pem")
            self._context.load_cert_chain(profile / "client.pem", profile / "client.key")
            self._context.maximum_version = version

    def plain(self):
        connected = socket.create_connection((self._host, int(self._port)), 60)
        connected.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        return connected

    def open(self, protocol):
        if self._context is None:
            return self.plain()
        self._context.set_alpn_protocols([protocol])
        return self._context.wrap_socket(self.plain(), server_hostname=self._host)

    @contextmanager
    def http2(self):
        with Bare(self.open("h2")) as bare:
            bare.socket.settimeout(60)
            bare.say(frames.PREFACE, frames.settings(), frame(frames.SETTINGS, frames.ACK, 0))
            yield bare


def _begin(bare, stream, method, path, headers=()):
    fields = [(":method", method), (":scheme", "https"), (":path", path), (":authority", "localhost"), *headers]
    bare.say(frame(frames.HEADERS, END_HEADERS, stream, hpack.Encoder().encode(fields)))


def _reset_on_close(connected):
    connected.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))


# ---- gRPC ------------------------------------------------------------------------------------------------------------

_KV = "/etcdserverpb.KV/"
_WATCH = rpc.WatchRequest(create_request=rpc.WatchCreateRequest(key=SMALL))
_WAIT = wire.WaitRequest(token=1, name=b"shop/empty").SerializeToString()
CALLS = {
    "read": (_KV + "Range", rpc.RangeRequest(key=SMALL)),
    "large read": (_KV + "Range", rpc.RangeRequest(key=LARGE)),
    "range": (_KV + "RangeStream", rpc.RangeRequest(key=b"shop/l", range_end=b"shop/m")),
    "write": (_KV + "Put", rpc.PutRequest(key=SMALL, value=b"2")),
    "transaction": (_KV + "Txn", rpc.TxnRequest(success=[{"request_put": {"key": SMALL}}])),
    "invalid write": (_KV + "Put", rpc.PutRequest()),
    "failing write": (_KV + "Put", rpc.PutRequest(key=SMALL, lease=1)),
    "forbidden read": (_KV + "Range", rpc.RangeRequest(key=b"other")),
    "undecodable": (_KV + "Range", b"\xff"),
    "unknown method": (_KV + "Unknown", b""),
    "watch": ("/etcdserverpb.Watch/Watch", _WATCH),
    "forbidden watch": ("/etcdserverpb.Watch/Watch", rpc.WatchRequest(create_request={"key": b"other"})),
    "renewal": ("/etcdserverpb.Lease/LeaseKeepAlive", rpc.LeaseKeepAliveRequest(ID=_LEASE)),
    "lease's time": ("/etcdserverpb.Lease/LeaseTimeToLive", rpc.LeaseTimeToLiveRequest(ID=_LEASE)),
    "lock": ("/v3lockpb.Lock/Lock", lock_pb2.LockRequest(name=TAKEN, lease=_LEASE)),
    "campaign": ("/v3electionpb.Election/Campaign", election_pb2.CampaignRequest(name=TAKEN, lease=_LEASE)),
    "observe": ("/v3electionpb.Election/Observe", election_pb2.LeaderRequest(name=TAKEN)),
    "members": ("/etcdserverpb.Cluster/MemberList", rpc.MemberListRequest()),
    "login": ("/etcdserverpb.Auth/Authenticate", rpc.AuthenticateRequest(name="nobody", password="wrong")),
    "snapshot": ("/etcdserverpb.Maintenance/Snapshot", rpc.SnapshotRequest()),
    "health": ("/grpc.health.v1.Health/Watch", b""),
    "reflection": ("/grpc.reflection.v1alpha.ServerReflection/ServerReflectionInfo", b"\x3a\x00"),
    "status": ("/RaftNode/Status", wire.StatusRequest()),
    "backup": ("/RaftNode/Backup", wire.BackupRequest()),
    "text": ("/RaftNode/ServeClient", wire.ServeClientRequest(request="SET shop/small 3")),
    "stream": ("/RaftNode/ServeClientStream", wire.ClientRequest(id=1, get=[LARGE])),
    "wait": ("/RaftNode/ServeClientStream", wire.ClientRequest(id=1, call="Wait", message=_WAIT)),
    "member's stream": ("/RaftNode/AppendEntriesStream", wire.AppendEntriesRequest()),
}
"""Name -> (path, request)."""
_ENDLESS = {"watch", "forbidden watch", "lock", "campaign", "observe", "health"}
"""The calls that go on when the client has ended its side."""
_STREAMING = {"watch", "forbidden watch", "renewal", "reflection", "stream", "wait", "member's stream"}
CALL_ENDINGS = ("response", "cancel", "deadline", "close", "reset", "protocol error", "half a request", "unread")


def call(door, name, ending, is_relayed=False):
    path, request = CALLS[name]
    data = request if isinstance(request, bytes) else request.SerializeToString()
    flags = END_STREAM if ending == "response" or name not in _STREAMING else 0
    headers = [*_GRPC]
    if ending == "deadline":
        headers.append(("grpc-timeout", "20m"))
    if is_relayed:
        headers.append((relay.HEADER, "1"))
    with door.http2() as bare:
        if ending == "unread":
            bare.say(frames.settings((frames.INITIAL_WINDOW_SIZE, 1 << 30)), frames.window_update(0, 1 << 30))
        for stream in range(1, 2 * (_STREAMS if ending == "unread" else 1), 2):
            _begin(bare, stream, "POST", path, headers)
            if ending == "half a request":
                bare.say(frame(frames.DATA, 0, stream, messages.head(_ANNOUNCED_BYTES) + data))
            else:
                bare.say(message(stream, data, flags))
        if ending == "deadline" or (ending == "response" and name not in _ENDLESS):
            _await_end(bare)
            return
        _await_processing(bare)
        if ending == "cancel":
            bare.say(frames.reset(1, frames.CANCEL))
            _await_processing(bare)
        elif ending == "protocol error":
            bare.say(frame(frames.CONTINUATION, 0, 1))
            bare.hear_the_end()
        elif ending == "reset":
            _reset_on_close(bare.socket)


def _check_accepted(heard):
    """A request that HTTP/2 refuses would reach no method, and so test nothing."""
    assert heard.kind != frames.RST_STREAM or heard.number != frames.PROTOCOL_ERROR, heard


def _await_processing(bare):
    bare.say(frame(frames.PING, 0, 0, b"so far ?"))
    for heard in bare.hear_all_until(frames.PING):
        _check_accepted(heard)


def _await_end(bare):
    while (heard := bare.hear()) is not None:
        _check_accepted(heard)
        if heard.stream == 1 and (heard.kind == frames.RST_STREAM or heard.flags & END_STREAM):
            return
        if heard.kind == frames.DATA and (size := len(heard.payload)):
            bare.say(frames.window_update(0, size), frames.window_update(1, size))


# ---- pages and JSON --------------------------------------------------------------------------------------------------


def _json(**fields):
    return json.dumps(fields, default=lambda data: b64encode(data).decode()).encode()


REQUESTS = {
    "version": ("GET", "/version", b""),
    "metrics": ("GET", "/metrics", b""),
    "health": ("GET", "/health", b""),
    "readiness": ("GET", "/readyz", b""),
    "page": ("GET", "/", b""),
    "unknown page": ("GET", "/unknown", b""),
    "read": ("POST", "/v3/kv/range", _json(key=SMALL)),
    "large read": ("POST", "/v3/kv/range", _json(key=LARGE)),
    "write": ("POST", "/v3/kv/put", _json(key=SMALL)),
    "forbidden read": ("POST", "/v3/kv/range", _json(key=b"other")),
    "undecodable": ("POST", "/v3/kv/range", b"{"),
    "renewal": ("POST", "/v3/lease/keepalive", _json(ID=_LEASE)),
    "watch": ("POST", "/v3/watch", _json(create_request={"key": SMALL})),
    "lock": ("POST", "/v3/lock/lock", _json(name=TAKEN, lease=_LEASE)),
    "observe": ("POST", "/v3/election/observe", _json(name=TAKEN)),
}
"""Name -> (method, path, body)."""
REQUEST_ENDINGS = ("response", "close", "reset", "protocol error", "half a request", "unread", "HTTP/2", "HTTP/2 close")


def request(door, name, ending):
    method, path, body = REQUESTS[name]
    if ending.startswith("HTTP/2"):
        with door.http2() as bare:
            _begin(bare, 1, method, path)
            bare.say(frame(frames.DATA, END_STREAM, 1, body))
            (_await_end if ending == "HTTP/2" and name not in _ENDLESS else _await_processing)(bare)
        return
    last = "Connection: close\r\n" if ending == "response" else ""
    size = _ANNOUNCED_BYTES if ending == "half a request" else len(body)
    data = f"{method} {path} HTTP/1.1\r\nHost: localhost\r\n{last}Content-Length: {size}\r\n\r\n".encode() + body
    sent = {"unread": data * _STREAMS, "protocol error": data + b"wrong\r\n\r\n"}
    with door.open("http/1.1") as connected:
        connected.sendall(sent.get(ending, data))
        if ending in ("response", "protocol error") and name not in _ENDLESS:
            while connected.recv(1 << 16):
                pass
        elif ending != "half a request" and name != "lock":
            connected.recv(1)
        if ending == "reset":
            _reset_on_close(connected)


# ---- connections without a call --------------------------------------------------------------------------------------

BEGINNINGS = {
    "nothing": b"",
    "another protocol": b"SSH-2.0\r\n",
    "half a handshake": b"\x16\x03\x01\x02\x00\x01",
    "broken handshake": b"\x16\x03\x01\x00\x04\x01\x00\x00\x00",
    "plain HTTP/1.1": b"GET /version HTTP/1.1\r\nHost: localhost\r\n\r\n",
    "plain HTTP/2": frames.PREFACE + frames.settings(),
    "probe": b"RAFTKV PROBE /livez\n",
}


def knock(door, name):
    with door.plain() as connected, suppress(ConnectionError):
        connected.sendall(BEGINNINGS[name])
        connected.shutdown(socket.SHUT_WR)
        while connected.recv(1 << 16):
            pass
