"""Every RPC, JSON route and page in every state of a member, with and without users.

The node is real. Only the status from which it derives its state is replaced.
"""

import http.client
import json
import re
import shutil
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, contextmanager
from dataclasses import replace
from pathlib import Path

import grpc
import pytest
from google.protobuf import json_format

from raftkv.common.protocol.errors import USER_EMPTY
from raftkv.common.protocol.requests import RequestKind
from raftkv.common.rpc.errors import RpcError
from raftkv.common.rpc.methods import Methods
from raftkv.server.api.http.gateway import PATHS
from raftkv.server.api.state_gate import KINDS, StateGate
from raftkv.server.services import failures
from raftkv.server.services.admission.states import TABLE, Kind, Rule, ServingState, State
from raftkv.wire import raft_pb2 as wire
from raftkv.wire.etcd import election_pb2 as elections
from raftkv.wire.etcd import lock_pb2 as locks
from raftkv.wire.etcd import rpc_pb2 as rpc
from raftkv.wire.standard import health_pb2, reflection_pb2
from tests.modules.server.api.auth.members import DISABLE, change_users, members_with_users, outcome_of, token_of
from tests.modules.server.api.auth.test_authenticator import Call
from tests.modules.server.api.auth.test_every_call import ALLOWED
from tests.support.fake_host import FakeHost
from tests.support.long_tests import slow_test, slow_variants
from tests.support.processes import wait_until

MANUAL = Path(__file__).parents[4] / "docs/operating/troubleshooting.md"
ERRORS = {
    "behind": failures.NOT_CAUGHT_UP,
    "init": failures.NOT_FOUNDED,
    "learner": failures.NOT_FOR_LEARNERS,
    "hangs": failures.DISK_HANGS,
    "stopped": failures.SERVER_STOPPED,
    "unsent": failures.NO_CONNECTION,
}
RULES = {"yes": Rule.SERVE, "led": Rule.SERVE_UNLESS_LEADER_REQUIRED, "wait": Rule.WAIT}
VERDICTS = """\
                   probe  peer  leader   status   local    backup   watch    read     write   login   admin
starting:          yes    yes   yes      led      wait     wait     wait     wait     wait    wait    wait
waiting:           yes    yes   yes      led      init     init     init     init     unsent  unsent  unsent
empty:             yes    yes   yes      led      behind   behind   behind   behind   unsent  unsent  unsent
catching up:       yes    yes   yes      led      behind   behind   behind   behind   unsent  unsent  unsent
learner:           yes    yes   yes      led      led      led      learner  learner  unsent  unsent  unsent
serving:           yes    yes   yes      yes      yes      yes      yes      yes      yes     yes     yes
without a leader:  yes    yes   yes      led      led      led      led      led      led     led     led
hung:              yes    yes   hangs    led      hangs    hangs    hangs    hangs    unsent  unsent  unsent
removed:           yes    yes   yes      stopped  stopped  stopped  stopped  stopped  unsent  unsent  unsent
diverged:          yes    yes   stopped  stopped  stopped  stopped  stopped  stopped  unsent  unsent  unsent
stopping:          yes    yes   yes      stopped  stopped  stopped  stopped  stopped  unsent  unsent  unsent
"""
"""A row for each state, and a column for each `Kind`, in their order. A cell is a key of RULES or ERRORS."""
METHODS = [
    f"/{service.full_name.removeprefix('raftkv.')}/{method.name}"
    for module in (wire, rpc, locks, elections, health_pb2, reflection_pb2)
    for service in module.DESCRIPTOR.services_by_name.values()
    for method in service.methods
] + ["/grpc.reflection.v1alpha.ServerReflection/ServerReflectionInfo"]
REQUESTS = {
    **dict.fromkeys(METHODS, rpc.StatusRequest()),
    **ALLOWED,
    "/etcdserverpb.Cluster/MemberList": rpc.MemberListRequest(linearizable=True),
    "/etcdserverpb.Lease/LeaseRevoke": rpc.LeaseRevokeRequest(ID=99),
    "/v3electionpb.Election/Observe": elections.LeaderRequest(name=b"a/observed"),
}
CASES = [
    *((path, REQUESTS[path], KINDS.get(path)) for path in METHODS),
    ("/etcdserverpb.KV/Range", rpc.RangeRequest(key=b"a", serializable=True), Kind.LOCAL_READ),
    ("/etcdserverpb.KV/RangeStream", rpc.RangeRequest(key=b"a", serializable=True), Kind.LOCAL_READ),
    ("/etcdserverpb.Cluster/MemberList", rpc.MemberListRequest(), Kind.LOCAL_READ),
]
NEW = {"has_caught_up": False, "last_log_index": 0, "leader_id": 0}
STATUSES = {
    State.STARTING: NEW,
    State.WAITING: {**NEW, "has_vote": False},
    State.EMPTY: {**NEW, "has_vote": False},
    State.CATCHING_UP: {"has_caught_up": False},
    State.LEARNER: {"has_vote": False},
    State.LEADERLESS: {"leader_id": 0},
    State.HUNG: {"leader_id": 0, "is_hung": True},
    State.REMOVED: {"is_removed": True},
}


def expected_table():
    rows = [line.split(":") for line in VERDICTS.splitlines()[1:]]
    return {
        State(state): {kind: (RULES | ERRORS)[cell] for kind, cell in zip(Kind, cells.split(), strict=True)}
        for state, cells in rows
    }


EXPECTED = expected_table()


@pytest.fixture(scope="module", params=["users", "no users", "grpcio"])
def members(request):
    with members_with_users(transport="grpcio" if request.param == "grpcio" else "builtin") as members:
        lease = RequestKind.LEASE_GRANT, rpc.LeaseGrantRequest(ID=7, TTL=600), b""
        change_users(members.leader(), lease, (RequestKind.PUT, rpc.PutRequest(key=b"a/observed/1"), b""))
        members.tokens = ["", token_of(members, "alice")] if request.param == "users" else [""]
        if request.param != "users":
            change_users(members.leader(), DISABLE)
            without_root = RequestKind.USER_DELETE, rpc.AuthUserDeleteRequest(name="root"), b""
            change_users(members.leader(), without_root)  # so AuthEnable fails
        yield members


@contextmanager
def in_state(members, state):
    """Yields the fields of the status that are replaced."""
    node, fields = members.leader(), dict(STATUSES.get(state, {}))
    serving_state = node.server.serving_state
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(serving_state, "_start_s", 1e9)
        patch.setattr(serving_state, "_awaits_init", lambda: state is State.WAITING)
        patch.setattr(serving_state, "_last_state", None)
        patch.setattr(serving_state, "_status", lambda: replace(node.status(), **fields))
        if state in (State.DIVERGED, State.STOPPING):
            serving_state.end_in(state)
        for _ in range(2):  # the first tick may have read the old status
            wait_for_tick(serving_state)
        serving_state._may_be_founding = state is State.STARTING
        assert serving_state.state is state
        yield fields
        serving_state._may_be_founding = False


def wait_for_tick(serving_state):
    before = serving_state._ticked_at
    wait_until(lambda: serving_state._ticked_at != before, "a tick")


def ask_all(members, kinds):
    """Returns functions that each make a call of one of these kinds, and return its error. They go with the kinds."""
    channel, address = members.channel_to(members.leader()), members.addresses[1]
    routes = [(route, f"/{path}") for route, path in PATHS.items() if members.config.transport != "grpcio"]

    def by_grpc(path, request, token):
        return lambda: outcome_of(channel, path, request.SerializeToString(), token)[1]

    def by_json(route, request, token):
        return lambda: error_in_http(address, "POST", f"/v3/{route}", json_format.MessageToJson(request), token)

    for path, request, kind in CASES:
        for token in members.tokens if kind in kinds else ():
            yield path, kind, by_grpc(path, request, token)
            yield from ((route, kind, by_json(route, request, token)) for route, to in routes if to == path)


def error_in_http(address, method, path, body=None, token=""):
    with closing(http.client.HTTPConnection(address, timeout=30)) as connection:
        connection.request(method, path, body, {"Authorization": token} if token else {})
        response = connection.getresponse()
        is_json = response.status != 200 and "json" in response.headers["Content-Type"]
        return json.load(response).get("error", "") if is_json else ""


def refusal_in(details):
    return next((error for error in [*ERRORS.values(), failures.NO_LEADER] if details.startswith(error.details)), None)


def check(name, details, verdict):
    assert refusal_in(details) == (None if isinstance(verdict, Rule) else verdict), name


def test_table_has_the_expected_verdicts():
    assert EXPECTED == TABLE


def test_manual_explains_each_refusal():
    assert all(f"`{error.details}`" in MANUAL.read_text() for error in ERRORS.values())


def test_every_method_and_page_has_a_kind(members):
    assert set(members.listeners[1].methods.tallies) == set(METHODS)
    assert set(KINDS) == {*METHODS, *members.leader().apis.http.pages}


def test_method_without_a_kind_is_refused():
    methods = Methods(pytest.fail)
    methods.bidirectional("/RaftNode/Forgotten", pytest.fail)
    gate = StateGate(ServingState(FakeHost().status, 1.0, 1.0), methods, pytest.fail, pytest.fail)
    gate.tick()
    with pytest.raises(RpcError, match="does not have the method"):
        methods.find("/RaftNode/Forgotten").begin(Call())


@pytest.mark.parametrize("state", State)
@slow_variants
def test_calls_are_served_or_refused_as_the_manual_says(members, state):
    row = EXPECTED[state]
    with in_state(members, state):
        for name, kind, ask in ask_all(members, [kind for kind in Kind if row[kind] is not Rule.WAIT]):
            only_redirects = state is State.HUNG and name == "/RaftNode/ServeClient"
            check(name, ask(), Rule.SERVE if only_redirects else row[kind])
        for path in members.leader().apis.http.pages if members.config.transport != "grpcio" else ():
            verdict = failures.NOT_CAUGHT_UP if row[KINDS[path]] is Rule.WAIT else row[KINDS[path]]
            check(path, error_in_http(members.addresses[1], "GET", path), verdict)


@slow_test
@pytest.mark.parametrize("following", [State.SERVING, State.REMOVED])
def test_calls_at_a_starting_member_wait_for_its_next_state(members, following):
    calls = [*ask_all(members, [kind for kind in Kind if EXPECTED[State.STARTING][kind] is Rule.WAIT])]
    with ThreadPoolExecutor(len(calls)) as pool, in_state(members, State.STARTING) as fields:
        outcomes = [pool.submit(ask) for _, _, ask in calls]
        wait_until(lambda: len(members.leader().server.serving_state.waiting) == len(calls), "all calls wait")
        assert not any(outcome.done() for outcome in outcomes)
        fields.update(is_removed=True) if following is State.REMOVED else fields.clear()
        for (name, kind, _), outcome in zip(calls, outcomes, strict=True):
            check(name, outcome.result(), EXPECTED[following][kind])


@pytest.mark.parametrize("state", [State.CATCHING_UP, State.LEARNER, State.REMOVED, State.DIVERGED])
@slow_variants
def test_open_watch_ends_in_a_state_that_serves_none(members, state):
    watch = members.channel_to(members.leader()).stream_stream("/etcdserverpb.Watch/Watch")
    request = ALLOWED["/etcdserverpb.Watch/Watch"].SerializeToString()
    responses = watch(iter([request]), timeout=30, metadata=[("token", members.tokens[-1])])
    assert not rpc.WatchResponse.FromString(next(responses)).canceled
    with in_state(members, state), pytest.raises(grpc.RpcError, match=re.escape(EXPECTED[state][Kind.WATCH].details)):
        next(responses)


@pytest.mark.parametrize("members", ["users"], indirect=True)
@pytest.mark.parametrize("state", [State.STARTING, State.WAITING, State.EMPTY, State.CATCHING_UP])
def test_member_without_data_is_alive_but_not_ready(members, state):
    def status_of(path):
        with closing(http.client.HTTPConnection(members.addresses[1], timeout=30)) as connection:
            connection.request("GET", path)
            return connection.getresponse().status

    with in_state(members, state):
        assert [*map(status_of, ["/livez", "/health?serializable=true", "/readyz", "/health"])] == [200, 200, 503, 503]


@pytest.mark.parametrize("members", ["users"], indirect=True)
def test_hung_member_fails_readiness_without_waiting_for_its_replica(members):
    connection = http.client.HTTPConnection(members.addresses[1], timeout=30)
    with closing(connection), in_state(members, State.HUNG):
        connection.request("GET", "/readyz")
        assert connection.getresponse().read().decode().count(failures.DISK_HANGS.details) == 3
        connection.request("GET", "/livez")
        assert connection.getresponse().status == 200, "it depends only on the replica, which responds here"


@slow_test
def test_wiped_member_shows_its_data_only_after_its_repair_and_then_also_without_a_leader():
    def errors(token):
        read = rpc.RangeRequest(key=b"a/key", serializable=True).SerializeToString()
        calls = {"/etcdserverpb.KV/Range": read, "/etcdserverpb.Maintenance/Snapshot": b""}
        channel = members.channel_to(members.nodes[3])
        grpc.channel_ready_future(channel).result(30)
        return {outcome_of(channel, path, request, token)[1] for path, request in calls.items()}

    with members_with_users(3) as members:
        token = token_of(members, "root")
        members.stop(2, 3)
        shutil.rmtree(members._directory / "3")
        wiped = members.open(3)
        wiped.server.serving_state._start_s = 0.0
        wiped.start()
        assert errors("") == errors(token) == {failures.NOT_CAUGHT_UP.details}
        members.start(2)
        wait_until(lambda: members.nodes[1].status().serving or members.elect(1), "node 1 leads", 30)
        wait_until(lambda: wiped.server.serving_state.state is State.SERVING, "node 3 is repaired", 30)
        members.stop()
        members.start(3)
        wait_until(lambda: errors(token) == {""}, "root reads, and takes a backup")
        assert members.nodes[3].server.serving_state.state is State.LEADERLESS
        assert errors("") == {USER_EMPTY.details}
