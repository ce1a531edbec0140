"""The RPCs of etcd's API, and the requests of the web page and of monitoring."""

import http.client
import json
import ssl
from base64 import b64encode
from contextlib import closing
from functools import cache
from typing import Any, Final

import grpc

from benchmarks.full_store.shop import ENDS_SECURITY, NEEDS_MEMBERS, TIMEOUT_S, Call, Shop, Table, unused_address
from raftkv.wire.etcd import rpc_pb2 as rpc
from tests.support.etcd_calls import Calls

_EVENTS: Final = {"key": b"shop/events/", "range_end": b"shop/events0"}
_FLAGS: Final = {"key": b"shop/flags/", "range_end": b"shop/flags0"}


@cache
def _etcd(shop: Shop, user: str = "shop") -> Calls:
    files = [(shop.cluster.profile(user) / name).read_bytes() for name in ("ca.pem", "client.key", "client.pem")]
    return shop.stack.enter_context(Calls(shop.node.address, credentials=grpc.ssl_channel_credentials(*files)))


def _root(shop: Shop) -> Calls:
    return _etcd(shop, "root")


def _first(stream: Any) -> None:
    next(stream)
    stream.cancel()


def _read_distant_ranges(shop: Shop) -> None:
    ranges = [{**_EVENTS, "limit": 10, "sort_order": "DESCEND"}, {"key": b"shop/tmp/", "range_end": b"shop/tmp0"}]
    _etcd(shop).KV.Txn(compare=[{**_FLAGS, "result": "GREATER"}], success=[{"request_range": each} for each in ranges])


def _lock(shop: Shop) -> None:
    locks = _etcd(shop).Lock
    locks.Unlock(key=locks.Lock(name=b"shop/lock", lease=shop.lease.id).key)


def _lead(shop: Shop) -> None:
    elections = _etcd(shop).Election
    leader = elections.Campaign(name=b"shop/election", lease=shop.lease.id, value=b"a").leader
    elections.Proclaim(leader=leader, value=b"b")
    elections.Leader(name=leader.name)
    _first(elections.Observe(name=leader.name))
    elections.Resign(leader=leader)


def _change_user(shop: Shop) -> None:
    auth = _root(shop).Auth
    auth.UserAdd(name="anna", password="old")
    auth.UserChangePassword(name="anna", password="new")
    auth.UserGrantRole(user="anna", role="shop")
    auth.UserRevokeRole(name="anna", role="shop")
    auth.UserDelete(name="anna")


def _change_role(shop: Shop) -> None:
    auth = _root(shop).Auth
    auth.RoleAdd(name="readers")
    auth.RoleGrantPermission(name="readers", perm=_EVENTS)
    auth.RoleRevokePermission(role="readers", **_EVENTS)
    auth.RoleDelete(role="readers")


def _change_members(shop: Shop) -> None:
    cluster = _root(shop).Cluster
    id = cluster.MemberAdd(peerURLs=[f"https://{unused_address()}"], isLearner=True).member.ID
    cluster.MemberUpdate(ID=id, peerURLs=[f"https://{unused_address()}"])
    cluster.MemberRemove(ID=id)


_SMALL: Final[dict[str, Call]] = {
    "Put: with the shared lease": lambda shop: _etcd(shop).KV.Put(key=b"shop/leased/0", lease=shop.lease.id),
    "Range: one key": lambda shop: _etcd(shop).KV.Range(key=b"shop/flags/a"),
    "Range: count of all events": lambda shop: _etcd(shop).KV.Range(**_EVENTS, count_only=True),
    "Range: the newest ten": lambda shop: _etcd(shop).KV.Range(**_EVENTS, limit=10, sort_order="DESCEND"),
    "Range: three keys by revision": lambda shop: _etcd(shop).KV.Range(**_FLAGS, sort_target="MOD"),
    "RangeStream: ten keys": lambda shop: list(_etcd(shop).KV.RangeStream(**_EVENTS, limit=10)),
    "DeleteRange": lambda shop: _etcd(shop).KV.DeleteRange(key=shop.temporary_key().encode(), range_end=b"shop/tmp0"),
    "Txn: three small ranges": _read_distant_ranges,
    "Watch": lambda shop: _first(_etcd(shop).Watch.Watch(iter([rpc.WatchRequest(create_request=_EVENTS)]))),
    "LeaseGrant, LeaseRevoke": lambda shop: _etcd(shop).Lease.LeaseRevoke(ID=_etcd(shop).Lease.LeaseGrant(TTL=60).ID),
    "LeaseKeepAlive: the shared lease": lambda shop: _first(
        _etcd(shop).Lease.LeaseKeepAlive(iter([rpc.LeaseKeepAliveRequest(ID=shop.lease.id)]))
    ),
    "LeaseTimeToLive: the shared lease": lambda shop: _etcd(shop).Lease.LeaseTimeToLive(ID=shop.lease.id),
    "Lock, Unlock": _lock,
    "Campaign, Proclaim, Leader, Observe, Resign": _lead,
    "Status": lambda shop: _etcd(shop).Maintenance.Status(),
    "Defragment": lambda shop: _root(shop).Maintenance.Defragment(),
    "Alarm": lambda shop: _etcd(shop).Maintenance.Alarm(),
    "MemberList": lambda shop: _etcd(shop).Cluster.MemberList(),
    "MemberAdd, MemberUpdate, MemberRemove": _change_members,
    "Authenticate": lambda shop: _etcd(shop).Auth.Authenticate(name="visitor", password="secret"),
    "AuthStatus, AuthEnable": lambda shop: (_root(shop).Auth.AuthStatus(), _root(shop).Auth.AuthEnable()),
    "UserList, UserGet": lambda shop: (_root(shop).Auth.UserList(), _root(shop).Auth.UserGet(name="shop")),
    "RoleList, RoleGet": lambda shop: (_root(shop).Auth.RoleList(), _root(shop).Auth.RoleGet(role="shop")),
    "UserAdd, UserChangePassword, UserGrantRole, UserRevokeRole, UserDelete": _change_user,
    "RoleAdd, RoleGrantPermission, RoleRevokePermission, RoleDelete": _change_role,
}
_LARGE: Final[dict[str, Call]] = {
    "Range: ten of all events by revision": lambda shop: _etcd(shop).KV.Range(**_EVENTS, limit=10, sort_target="MOD"),
    "LeaseLeases": lambda shop: _etcd(shop).Lease.LeaseLeases(TIMEOUT_S),
    "Hash": lambda shop: _root(shop).Maintenance.Hash(TIMEOUT_S),
    "HashKV": lambda shop: _root(shop).Maintenance.HashKV(TIMEOUT_S),
    "Snapshot": lambda shop: sum(len(piece.blob) for piece in _root(shop).Maintenance.Snapshot(TIMEOUT_S)),
    "Compact": lambda shop: _root(shop).KV.Compact(revision=shop.client.put("shop/k", "1")),
}
_LEFT_OUT: Final = {
    "MoveLeader, MemberPromote": NEEDS_MEMBERS,
    "AuthDisable": ENDS_SECURITY,
    "Downgrade": "is always refused",
}
TABLE: Final = Table("RPC of etcd", _SMALL, _LARGE, _LEFT_OUT)

# ---- HTTP ------------------------------------------------------------------------------------------------------------


@cache
def _browser(shop: Shop) -> tuple[http.client.HTTPSConnection, str]:
    """Return a connection, and the token of a login."""
    profile = shop.cluster.profile("shop")
    context = ssl.create_default_context(cafile=profile / "ca.pem")
    context.load_cert_chain(profile / "client.pem", profile / "client.key")
    connection = http.client.HTTPSConnection(shop.node.address, timeout=TIMEOUT_S, context=context)
    shop.stack.enter_context(closing(connection))
    return connection, _etcd(shop).Auth.Authenticate(name="visitor", password="secret").token


def _fetch(path: str, **fields: object) -> Call:
    """With `fields`, this is a call of the JSON gateway."""
    body = json.dumps(fields, default=lambda data: b64encode(data).decode()).encode() if fields else None

    def attempt(shop: Shop) -> None:
        connection, token = _browser(shop)
        connection.request("POST" if body else "GET", path, body, {"Authorization": token})
        response = connection.getresponse()
        content = response.read()
        if response.status != http.HTTPStatus.OK:
            raise ConnectionError(f"{path}: {content.decode()}")

    def fetch(shop: Shop) -> None:
        try:
            attempt(shop)
        except OSError:  # the connection or the token has expired while the store was filled
            _browser.cache_clear()
            attempt(shop)

    return fetch


_OF_PAGE: Final = "/", "/raft.json", "/doctor.json", "/queues.json", "/schedules.json"
_OF_MONITORING: Final = "/metrics", "/health", "/livez", "/readyz", "/version", "/debug/vars"
_SMALL_PAGES: Final[dict[str, Call]] = {
    **{path: _fetch(path) for path in (*_OF_PAGE, *_OF_MONITORING)},
    "/lock.json": _fetch("/lock.json?name=shop/lock"),
    "/usage.json: three keys": _fetch("/usage.json?prefix=shop/flags/"),
    "/v3/kv/range: count of all events": _fetch("/v3/kv/range", **_EVENTS, count_only=True, serializable=True),
    "/v3/kv/range: ten keys": _fetch("/v3/kv/range", **_EVENTS, keys_only=True, limit=10, serializable=True),
    "/v3/lease/timetolive": lambda shop: _fetch("/v3/lease/timetolive", ID=str(shop.lease.id))(shop),
    "/v3/lease/leases: as the page asks": _fetch("/v3/lease/leases", may_omit_deadlines=True),
    "/v3/auth/authenticate": _fetch("/v3/auth/authenticate", name="visitor", password="secret"),
    "/v3/auth/user/get": _fetch("/v3/auth/user/get", name="visitor"),
    "/v3/auth/role/get": _fetch("/v3/auth/role/get", role="shop"),
}
PAGES: Final = Table("HTTP request", _SMALL_PAGES, {"/usage.json: all keys": _fetch("/usage.json")}, {})
