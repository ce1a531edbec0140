"""Each field of each request of etcd's API has an effect, or its request is refused.

A case is a pair of requests that differ in one field. Each goes to a new node with the same state, and the responses or
the states afterwards have to differ. A field that is added to a .proto file fails here until it has a case.
"""

import re
from base64 import b64encode
from contextlib import contextmanager
from dataclasses import replace
from functools import cache
from pathlib import Path
from queue import SimpleQueue
from tempfile import TemporaryDirectory

import grpc
import pytest
from bcrypt import checkpw, gensalt, hashpw
from google.protobuf import text_format
from google.protobuf.message_factory import GetMessageClass

from raftkv.common.protocol.requests import RequestKind
from raftkv.wire.etcd import election_pb2, lock_pb2
from raftkv.wire.etcd import rpc_pb2 as rpc
from tests.modules.server.api.auth.members import ENABLE, change_users, grant
from tests.support.etcd_calls import Calls
from tests.support.long_tests import slow_test
from tests.support.nodes import STEADY, Members
from tests.support.processes import wait_until
from tests.support.shared_memory import shared_memory

METHODS = {
    method.name: method
    for module in (rpc, lock_pb2, election_pb2)
    for service in module.DESCRIPTOR.services_by_name.values()
    for method in service.methods
}
IN_TRANSACTIONS = {"Range": "request_range", "Put": "request_put", "DeleteRange": "request_delete_range"}
P, Q = (hashpw(password, gensalt(4)) for password in (b"p", b"q"))
HASHES = f"<'{b64encode(P).decode()}'|'{b64encode(Q).decode()}'>"
URL, OTHER_URL = "'http://127.0.0.1:1'", "'http://127.0.0.1:2'"
STATE = [
    *((RequestKind.LEASE_GRANT, rpc.LeaseGrantRequest(ID=id, TTL=600), b"") for id in (7, 8)),
    (RequestKind.PUT, rpc.PutRequest(key=b"a", value=b"1"), b""),  # at revision 2
    (RequestKind.PUT, rpc.PutRequest(key=b"b", value=b"2"), b""),
    (RequestKind.PUT, rpc.PutRequest(key=b"a", value=b"3", lease=7), b""),
    (RequestKind.PUT, rpc.PutRequest(key=b"e/7", value=b"leads", lease=7), b""),  # at revision 5
    (RequestKind.PUT, rpc.PutRequest(key=b"f/7", value=b"leads too", lease=7), b""),
    *((RequestKind.ROLE_ADD, rpc.AuthRoleAddRequest(name=role), b"") for role in "rs"),
    *((RequestKind.USER_ADD, rpc.AuthUserAddRequest(name=user), P) for user in ("root", "u", "v")),
    (RequestKind.USER_GRANT_ROLE, rpc.AuthUserGrantRoleRequest(user="root", role="root"), b""),
    (RequestKind.USER_GRANT_ROLE, rpc.AuthUserGrantRoleRequest(user="u", role="r"), b""),
    grant("r", b"a"),
]

_RANGE = ("limit:<0|1>", "revision:<0|2>", "sort_order:<ASCEND|DESCEND>", "keys_only:<0|1>", "count_only:<0|1>")
_RANGE += ("sort_order:ASCEND sort_target:<KEY|VALUE>", "min_mod_revision:<0|4>", "max_mod_revision:<0|3>")
_RANGE += ("min_create_revision:<0|3>", "max_create_revision:<0|2>")
_COMPARE = ("version:<2|9>", "target:CREATE create_revision:<2|9>", "target:MOD mod_revision:<4|9>")
_COMPARE += ("target:VALUE value:<'3'|'9'>", "target:LEASE lease:<7|9>", "version:2 range_end:<''|'c'>")
_COMPARE += ("version:2 result:<EQUAL|LESS>", "version:2 target:<VERSION|MOD>")
_OPERATIONS = [f"{name}{{key:<'a'|'b'>}}" for name in IN_TRANSACTIONS.values()]
_OPERATIONS += ["request_txn{success{request_put{key:<'a'|'b'>}}}"]
_WATCH = ("range_end:<''|'c'>", "start_revision:<0|2>", "filters:<NOPUT|NODELETE>", "prev_kv:<0|1>", "watch_id:<1|2>")
CASES = {
    "Range": ["key:<'a'|'b'>", "key:'a' range_end:<''|'c'>", *(f"key:'a' range_end:'c' {each}" for each in _RANGE)],
    "Put": [
        "key:<'a'|'b'>",
        *(f"key:'a' {each}" for each in ("value:<''|'v'>", "lease:<0|8>", "prev_kv:<0|1>")),
        *("key:'a' ignore_value:<0|1>", "key:'a' ignore_lease:<0|1>"),
    ],
    "DeleteRange": ["key:<'a'|'b'>", "key:'a' range_end:<''|'c'>", "key:'a' prev_kv:<0|1>"],
    "Txn": [
        "compare{key:<'a'|'b'> version:2}",
        *(f"compare{{key:'a' {each}}}" for each in _COMPARE),
        *(f"success{{{each}}}" for each in _OPERATIONS),
        *(f"compare{{key:'a' version:9}} failure{{{each}}}" for each in _OPERATIONS),
    ],
    "Compact": ["revision:<2|3>"],
    "Watch": [
        "create_request{key:<'a'|'b'>}",
        *(f"create_request{{key:'a' {each}}}" for each in _WATCH),
        "cancel_request{watch_id:<8|9>}",
    ],
    "LeaseGrant": ["ID:1 TTL:<60|70>", "ID:<1|2> TTL:60"],
    "LeaseRevoke": ["ID:<7|8>"],
    "LeaseKeepAlive": ["ID:<7|9>"],
    "LeaseTimeToLive": ["ID:<7|9>", "ID:7 keys:<0|1>"],
    "MemberAdd": [f"peerURLs:<{URL}|{OTHER_URL}>"],
    "MemberRemove": ["ID:<1|2>"],
    "MemberUpdate": ["ID:<1|2> peerURLs:'none'", f"ID:1 peerURLs:<{URL}|{OTHER_URL}>"],
    "MemberPromote": ["ID:<1|2>"],
    "Alarm": [
        *("action:<GET|ACTIVATE> alarm:NOSPACE", "action:ACTIVATE alarm:<NOSPACE|CORRUPT>"),
        "action:ACTIVATE alarm:NOSPACE memberID:<1|2>",
    ],
    "HashKV": ["revision:<2|3>"],
    "MoveLeader": ["targetID:<1|2>"],
    "Authenticate": ["name:<'u'|'x'> password:'p'", "name:'u' password:<'p'|'q'>"],
    "UserAdd": [
        *("name:<'x'|'y'> password:'p'", "name:'x' password:<'p'|'q'>", f"name:'x' hashedPassword:{HASHES}"),
        "name:'x' options{no_password:<0|1>}",
    ],
    "UserGet": ["name:<'u'|'v'>"],
    "UserDelete": ["name:<'u'|'v'>"],
    "UserChangePassword": [
        *("name:<'u'|'v'> password:'q'", "name:'u' password:<'p'|'q'>"),
        f"name:'u' hashedPassword:{HASHES}",
    ],
    "UserGrantRole": ["user:<'u'|'v'> role:'s'", "user:'v' role:<'r'|'s'>"],
    "UserRevokeRole": ["name:<'u'|'v'> role:'r'", "name:'u' role:<'r'|'s'>"],
    "RoleAdd": ["name:<'x'|'y'>"],
    "RoleGet": ["role:<'r'|'s'>"],
    "RoleDelete": ["role:<'r'|'s'>"],
    "RoleGrantPermission": [
        *("name:<'r'|'s'> perm{key:'k'}", "name:'r' perm{key:<'k'|'l'>}"),
        *("name:'r' perm{key:'k' range_end:<''|'l'>}", "name:'r' perm{key:'k' permType:<READ|WRITE>}"),
    ],
    "RoleRevokePermission": ["role:<'r'|'s'> key:'a'", "role:'r' key:<'a'|'b'>", "role:'r' key:'a' range_end:<''|'b'>"],
    "Lock": ["name:<'x'|'y'> lease:7", "name:'x' lease:<7|8>"],
    "Unlock": ["key:<'e/7'|'f/7'>"],
    "Campaign": ["name:<'x'|'y'> lease:7", "name:'x' lease:<7|8>", "name:'x' lease:7 value:<'1'|'2'>"],
    "Proclaim": [
        *("leader{key:<'e/7'|'f/7'> rev:5}", "leader{key:'e/7' rev:<5|6>}"),
        *("leader{key:'e/7' rev:5 lease:<7|8>}", "leader{key:'e/7' rev:5} value:<'1'|'2'>"),
    ],
    "Leader": ["name:<'e'|'f'>"],
    "Observe": ["name:<'e'|'f'>"],
    "Resign": ["leader{key:<'e/7'|'f/7'> rev:5}", "leader{key:'e/7' rev:<5|6>}"],
}
"""Method -> requests in protobuf's text format, in which <this|that> stands for the two values."""
CASES["RangeStream"] = CASES["Range"]
CASES["Txn"] += [
    f"success{{{name}{{{case}}}}}" for method, name in IN_TRANSACTIONS.items() for case in CASES[method][1:]
]

WITH_TESTS_OF_THEIR_OWN = {
    *("RangeStream serializable", "LeaseGrant process", "LeaseTimeToLive process", "Txn reserve"),
    *("UserChangePassword strict", "LeaseTimeToLive IDs", "LeaseLeases may_omit_deadlines"),
    *("AuthEnable strict", "AuthDisable strict", "Range max_bytes", "RangeStream max_bytes"),
    *("Range serializable", "MemberList linearizable", "Downgrade action", "Downgrade version"),
    *("Watch create_request.fragment", "Watch create_request.progress_notify", "Watch progress_request"),
}
WITHOUT_EFFECT = {
    *("MemberAdd isLearner", "Compact physical"),
    *("Proclaim leader.name", "Resign leader.name", "Resign leader.lease"),
}
"""docs/programming/etcd.md has to say why."""


# ---- which fields there are ------------------------------------------------------------------------------------------


def has_own_fields(field):
    """Whether the field is a message whose fields belong to this request. The operations of a transaction are requests
    of other methods."""
    message = field.message_type
    return message is not None and bool(message.fields) and field.containing_type.name != "RequestOp"


def fields_of(descriptor):
    for field in descriptor.fields:
        inner = fields_of(field.message_type) if has_own_fields(field) else [""]
        yield from (f"{field.name}.{name}".rstrip(".") for name in inner)


def differences(one, other):
    for field in one.DESCRIPTOR.fields:
        values = getattr(one, field.name), getattr(other, field.name)
        if values[0] != values[1]:
            items = [value[0] if hasattr(value, "append") else value for value in values]
            inner = differences(*items) if has_own_fields(field) else [""]
            yield from (f"{field.name}.{name}".rstrip(".") for name in inner)


def pair_of(method, case):
    texts = (re.sub(r"<(.*)\|(.*)>", choice, case) for choice in (r"\1", r"\2"))
    return [text_format.Parse(text, GetMessageClass(METHODS[method].input_type)()) for text in texts]


def test_each_field_has_a_case():
    covered = set()
    for method, cases in CASES.items():
        for case in cases:
            [field] = differences(*pair_of(method, case))
            covered.add(f"{method} {field}")
    existing = {f"{name} {field}" for name, method in METHODS.items() for field in fields_of(method.input_type)}
    assert existing - covered == WITH_TESTS_OF_THEIR_OWN | WITHOUT_EFFECT


def test_fields_without_an_effect_are_documented():
    manual = (Path(__file__).parents[5] / "docs/programming/etcd.md").read_text(encoding="utf-8")
    assert [name for name in WITHOUT_EFFECT if "`{1}` of {0}".format(*name.split()) not in manual] == []


# ---- what a request does ---------------------------------------------------------------------------------------------


@contextmanager
def new_node(size=1, **settings):
    """The first member of a cluster, whose other members have stopped."""
    with TemporaryDirectory(dir=shared_memory()) as directory:
        members = Members(Path(directory), size, replace(STEADY, bcrypt_cost=4, **settings))
        members.start()
        try:
            node = members.nodes[1]
            if size == 1:
                wait_until(lambda: node.host.etcd_api_enabled, "the node serves etcd's API")
                change_users(node, *STATE)
            else:
                members.elect(1)
                members.stop(*range(2, size + 1))
            with Calls(members.addresses[1]) as calls:
                yield node, calls
        finally:
            members.close()


def state_of(node, calls):
    machine = node.state
    users = {
        name: (user.roles, user.password and [checkpw(password, user.password) for password in (b"p", b"q")])
        for name, user in machine.auth.users.items()
    }
    leases = {id: lease.ttl for id, lease in machine.leases.items()}
    others = {*node.status().configuration.addresses.values()} & {URL[8:-1], OTHER_URL[8:-1]}
    keys = [*calls.KV.Range(key=b"\0", range_end=b"\0", serializable=True).kvs] if not machine.auth.enabled else []
    return keys, leases, machine.history.compacted, machine.alarms, users, machine.auth.roles, others


_RANDOM = {"header", "token", "member", "members"}


def response_to(calls, method, request):
    """The first response, without what differs from node to node; or the error."""
    service = METHODS[method].containing_service
    path = f"/{service.full_name.removeprefix('raftkv.')}/{method}"
    codecs = type(request).SerializeToString, GetMessageClass(METHODS[method].output_type).FromString
    responses = calls.channel.stream_stream(path, *codecs)(iter([request]), timeout=60)
    try:
        fields = next(responses).ListFields()
    except grpc.RpcError as error:
        return error.code(), error.details()
    responses.cancel()
    left_out = _RANDOM | ({"TTL"} if method == "LeaseTimeToLive" else set())
    text = repr([(field.name, value) for field, value in fields if field.name not in left_out])
    return re.sub(r"cluster_id: \d+", "", text)


@contextmanager
def watching(calls):
    """Yield a function that sends requests, and returns the responses up to the point where the node has read them."""
    requests = SimpleQueue()
    responses = calls.Watch.Watch(iter(requests.get, None), timeout=60)

    def exchange(*sent):
        for request in (*sent, rpc.WatchRequest(create_request={"key": b"b", "range_end": b"a"})):
            requests.put(request)
        return [*iter(lambda: None if (response := next(responses)).cancel_reason else response, None)]

    try:
        yield exchange
    finally:
        requests.put(None)
        responses.cancel()


def watched(calls, request, *writes):
    """The responses of each watch after this request and these writes. The watches 8 and 9 exist before."""
    with watching(calls) as exchange:
        exchange(*(rpc.WatchRequest(create_request={"key": b"other", "watch_id": id}) for id in (8, 9)))
        received = exchange(request)
        for write in writes:
            revision = calls.KV.Txn(success=write).header.revision

        def is_current():
            received.extend(exchange(rpc.WatchRequest(progress_request={})))
            return any(each.watch_id == -1 and each.header.revision >= revision for each in received)

        wait_until(is_current, "the node reports that the watches have all events")
    return [each for each in received if each.watch_id != -1]


@cache
def outcome_of(method, encoded):
    request = GetMessageClass(METHODS[method].input_type).FromString(encoded)
    with new_node() as (node, calls):
        if method == "Watch":
            puts = [{"request_put": {"key": key}} for key in (b"a", b"b")]
            responses = watched(calls, request, puts, [{"request_delete_range": {"key": b"a"}}])
            return {each.watch_id for each in responses}, [event for each in responses for event in each.events]
        if method == "Authenticate":
            change_users(node, ENABLE)
        return response_to(calls, method, request), state_of(node, calls)


@slow_test
@pytest.mark.parametrize("method", CASES)
def test_field_has_an_effect(method):
    pairs = {case: [request.SerializeToString() for request in pair_of(method, case)] for case in CASES[method]}
    assert [case for case, (one, other) in pairs.items() if outcome_of(method, one) == outcome_of(method, other)] == []
    first = pairs[CASES[method][-1]][0]
    assert outcome_of.__wrapped__(method, first) == outcome_of(method, first), "differences would prove nothing"


def test_only_linearizable_reads_need_a_quorum():
    with new_node(size=3) as (_, calls):
        local, linearizable = ([{"request_range": {"key": b"a", "serializable": each}}] for each in (True, False))
        calls.KV.Range(key=b"a", serializable=True)
        next(calls.KV.RangeStream(key=b"a", serializable=True))
        calls.KV.Txn(success=local)
        calls.Cluster.MemberList()
        for call, fields in [
            (calls.KV.Range, {"key": b"a"}),
            (lambda **given: next(calls.KV.RangeStream(**given)), {"key": b"a"}),
            (calls.KV.Txn, {"success": linearizable}),
            (calls.Cluster.MemberList, {"linearizable": True}),
        ]:
            with pytest.raises(grpc.RpcError):
                call(timeout=0.3, **fields)


@pytest.mark.parametrize("is_wanted", [False, True])
def test_large_response_comes_in_fragments_if_wanted(is_wanted):
    request = rpc.WatchRequest(create_request={"key": b"a", "range_end": b"c", "prev_kv": True, "fragment": is_wanted})
    request.create_request.filters.append(rpc.WatchCreateRequest.NOPUT)
    puts = [[{"request_put": {"key": key, "value": bytes(1200 << 10)}}] for key in (b"a", b"b")]
    with new_node() as (_, calls):
        responses = watched(calls, request, *puts, [{"request_delete_range": {"key": b"a", "range_end": b"c"}}])
    assert [each.fragment for each in responses if each.events] == ([True, False] if is_wanted else [False])


def test_idle_watch_is_told_of_progress_if_wanted():
    with new_node(watch_progress_interval=0.05) as (_, calls), watching(calls) as exchange:
        requests = ({"key": b"a", "watch_id": id, "progress_notify": id == 2} for id in (1, 2))
        received = exchange(*(rpc.WatchRequest(create_request=each) for each in requests))
        wait_until(lambda: received.extend(exchange()) or len(received) > 4, "progress is reported")
    assert {each.watch_id for each in received if not each.created} == {2}


def test_each_downgrade_is_refused():
    with new_node() as (_, calls):
        for action in rpc.DowngradeRequest.DowngradeAction.values():
            with pytest.raises(grpc.RpcError, match="invalid downgrade target version"):
                calls.Maintenance.Downgrade(action=action, version="3.4.0")


def test_password_for_a_user_without_one_is_refused_only_on_request():
    with new_node() as (_, calls):
        calls.Auth.UserAdd(name="robot", options={"no_password": True})
        calls.Auth.UserChangePassword(name="robot", password="p")
        with pytest.raises(grpc.RpcError, match="only with a certificate"):
            calls.Auth.UserChangePassword(name="robot", password="p", strict=True)


def test_one_request_tells_the_times_of_a_limited_number_of_leases():
    with new_node() as (_, calls):
        calls.Lease.LeaseGrant(ID=-1, TTL=9000)
        assert [*calls.Lease.LeaseTimeToLive(IDs=[2, -1, 0]).TTLs] == [-1, pytest.approx(8700, abs=300), -1]
        with pytest.raises(grpc.RpcError, match="at most 500"):
            calls.Lease.LeaseTimeToLive(IDs=range(501))


def test_process_of_a_lease_is_told_only_on_request_and_with_its_keys():
    with new_node() as (_, calls):
        calls.Lease.LeaseGrant(ID=1, TTL=60, process=b"\xff" * 500)
        calls.KV.Put(key=b"k", lease=1)
        assert calls.Lease.LeaseTimeToLive(ID=1, keys=True, process=True).process == b"\xff" * 100
        assert calls.Lease.LeaseTimeToLive(ID=1, keys=True).process == b""
        assert calls.Lease.LeaseTimeToLive(ID=1, process=True).process == b""
