"""The RPC ServeClient, with a fake replica."""

from dataclasses import replace
from typing import Any
from unittest.mock import Mock

import grpc
import pytest

from raftkv.common.protocol.operations import Batch, Code, Operation, Status, encode_batch
from raftkv.core.raft.types import Entry, EntryKind
from raftkv.core.replica.inputs import Input, NotLeader, Query, Unknown, Write
from raftkv.core.state.record import KEY_OVERHEAD_BYTES
from raftkv.core.state.term_settings import TermSettings, encode_settings
from raftkv.server.waiting import remaining_time
from raftkv.wire import raft_pb2 as wire
from tests.support.fake_host import LIMITS, FakeNode, fake_node, plain_call
from tests.support.long_tests import quick_test
from tests.support.processes import wait_until

pytestmark = quick_test

INVALID = grpc.StatusCode.INVALID_ARGUMENT


def respond_with(node: FakeNode, outcome: NotLeader | Unknown) -> None:
    """Give every write and read this outcome."""

    def submit(item: Input) -> None:
        assert isinstance(item, Write | Query)
        item.caller.respond(outcome)

    node.host.submit_instead = submit


def batch(*operations: Operation, session: int = 0) -> bytes:
    return encode_batch(Batch(operations, session))


# ---- the text form ---------------------------------------------------------------------------------------------------


def test_client_that_knows_only_three_fields_can_use_every_command(node: FakeNode) -> None:
    def ask(request: str) -> tuple[str, bool]:
        reply = plain_call(node.channel, request)
        assert reply.leader_id == 1
        return reply.data, reply.success

    assert ask("SET k it's  as it stands ") == ("", True)
    assert ask("GET k") == ("it's  as it stands ", True)
    assert ask("SETNX k x") == ("0", True)
    assert ask("SETNX k2 wört") == ("1", True)
    assert ask("GET k2") == ("wört", True)
    assert ask("CAS k2 nein x") == ("0", True)
    assert ask("CAS k2 wört new") == ("1", True)
    assert ask("KEYS") == ("k\nk2", True)
    assert ask("KEYS k2") == ("k2", True)
    assert ask("DEL k2") == ("1", True)
    assert ask("DEL k2") == ("0", True)
    assert ask("set k ") == ("", True)
    assert ask("get k") == ("", True)
    assert ask("SET k two\nlines") == ("", True)
    assert ask("GET k") == ("two\nlines", True)


def test_missing_key_is_not_found(node: FakeNode) -> None:
    assert node.refusal(request="GET k") == (grpc.StatusCode.NOT_FOUND, "there is no key 'k'")


def test_get_leader_names_the_leader_and_reads_no_key(node: FakeNode) -> None:
    for leader_id, address in ((1, "one:1"), (2, "two:2")):
        node.host.leader_id = leader_id
        reply = plain_call(node.channel, "GET LEADER")
        assert reply == (address, leader_id, True)
    node.host.leader_id = 0
    assert plain_call(node.channel, "GET LEADER") == ("", 0, False)
    assert not node.host.submitted


def test_other_forms_can_read_the_key_named_leader(node: FakeNode) -> None:
    assert plain_call(node.channel, "SET LEADER x").success
    assert node.serve(get=b"LEADER").values == [b"x"]
    assert plain_call(node.channel, "SET leader y").success
    assert plain_call(node.channel, "GET leader").data == "y"


@pytest.mark.parametrize(
    ("request_", "says"),
    [
        ("FOO", "unknown command 'FOO'"),
        ("NO-OP", "unknown command"),
        (" SET k v", "unknown command"),
        ("SET", "expected SET key value"),
        ("SET k", "expected SET key value"),
        ("SET  v", "expected SET key value"),
        ("GET", "expected GET key"),
        ("GET ", "expected GET key"),
        ("GET a b", "expected GET key"),
        ("GET a\nb", "expected GET key"),
        ("DEL a b", "expected DEL key"),
        ("CAS a b", "expected CAS key expected new"),
        ("SETNX a b c", "expected SETNX key value"),
        ("SET kkkkkkkkkkk v", "the key has 11 bytes; at most 10"),
        ("SETNX kkkkkkkkkö v", "the key has 11 bytes; at most 10"),
        (f"GET {'k' * 201}", "the key has 201 bytes; at most 200"),
        (f"DEL {'k' * 201}", "the key has 201 bytes; at most 200"),
        ("SET k vvvvvvvvvvvvvvvvvvvvv", "the value has 21 bytes; at most 20"),
        ("CAS k vvvvvvvvvvvvvvvvvvvvv v", "the value has 21 bytes; at most 20"),
    ],
)
def test_malformed_text_is_refused(node: FakeNode, request_: str, says: str) -> None:
    code, details = node.refusal(request=request_)
    assert code is INVALID
    assert says in details
    assert "\n" not in details
    assert not node.host.submitted


@pytest.mark.parametrize("size", [21, 300], ids=["within a batch", "beyond a batch"])
def test_oversized_value_is_told_the_limit_of_values(node: FakeNode, size: int) -> None:
    refusal = node.refusal(batch=batch(Operation(Code.SET, b"k", bytes(size))))
    assert refusal == (INVALID, f"the value has {size} bytes; at most 20 are allowed")


def test_largest_key_and_value_are_accepted(node: FakeNode) -> None:
    assert node.serve(request=f"SET {'k' * 10} {'v' * 20}").success


def test_bytes_that_are_not_utf8_need_the_extended_form(node: FakeNode) -> None:
    node.serve(batch=batch(Operation(Code.SET, b"k\xff", b"v"), Operation(Code.SET, b"k", b"\xff")))
    for request in ("GET k", "KEYS"):
        code, details = node.refusal(request=request)
        assert code is grpc.StatusCode.FAILED_PRECONDITION
        assert "not UTF-8" in details
    assert node.serve(get=b"k").values == [b"\xff"]
    assert node.serve(keys=b"").values == [b"k", b"k\xff"]


# ---- the limit on the state ------------------------------------------------------------------------------------------


def fill(node: FakeNode) -> None:
    """Set the limit to the size of one key, and write that key."""
    limit = KEY_OVERHEAD_BYTES + 2
    settings = encode_settings(TermSettings(b"c" * 16, 10, 1000, 10, max_state_bytes=limit))
    node.host.machine.apply(Entry(1, 1, EntryKind.NO_OP, settings))
    assert node.serve(request="SET k 1").success


@pytest.mark.parametrize("early", [True, False])
def test_write_beyond_the_limit_of_the_state_is_refused(node: FakeNode, early: bool) -> None:
    fill(node)
    node.host.guesses_space = early
    before = len(node.host.writes)
    for text in ("SET k 22", "SETNX l 1", "CAS k 1 22"):
        code, details = node.refusal(request=text)
        assert code is grpc.StatusCode.RESOURCE_EXHAUSTED
        assert "MAX_STATE_BYTES" in details
        assert "nothing has been done" in details
    assert len(node.host.writes) - before == (1 if early else 3), "only a comparison has to be proposed"
    assert node.serve(request="GET k").data == "1"
    assert node.serve(request="SET k 2").success
    assert node.serve(request="DEL k").data == "1"


def test_status_shows_the_size_of_the_state_and_its_limit(node: FakeNode) -> None:
    fill(node)
    status = node.call("Status", wire.StatusRequest(), wire.StatusReply)
    assert (status.state_bytes, status.quota_bytes) == (KEY_OVERHEAD_BYTES + 2, KEY_OVERHEAD_BYTES + 2)


def test_status_has_the_version_of_the_oldest_member(node: FakeNode, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("raftkv.server.api.native.cluster_calls.STATE_VERSION", 9)
    monkeypatch.setattr(node.host, "supports", lambda version: version <= 8)
    assert node.call("Status", wire.StatusRequest(), wire.StatusReply).state_version == 8


def test_batch_beyond_the_limit_of_the_state_shows_which_operations_were_refused(node: FakeNode) -> None:
    fill(node)
    data = batch(Operation(Code.SET, b"l"), Operation(Code.SET, b"k", b"2"))
    assert [Status(result.status) for result in node.serve(batch=data).results] == [Status.NO_SPACE, Status.DONE]


# ---- the extended form -----------------------------------------------------------------------------------------------


def test_response_to_a_batch_has_a_result_for_each_operation(node: FakeNode) -> None:
    data = batch(
        Operation(Code.SET, b"k k", b"v"),
        Operation(Code.DELETE, b"x"),
        Operation(Code.COMPARE_AND_SET, b"k k", b"w", b"v"),
    )
    reply = node.serve(batch=data)
    assert (reply.success, reply.leader_id, reply.leader_address) == (True, 1, "one:1")
    assert [Status(result.status) for result in reply.results] == [Status.DONE, Status.NOT_DONE, Status.DONE]
    assert node.serve(get=b"k k").values == [b"w"]
    (write,) = node.host.writes
    assert write.proposal.payload == data, "the bytes are proposed unchanged"


def test_empty_value_differs_from_a_missing_key(node: FakeNode) -> None:
    assert node.serve(get=b"k").values == []
    node.serve(batch=batch(Operation(Code.SET, b"k")))
    assert node.serve(get=b"k").values == [b""]


def test_session_can_be_opened_and_closed(node: FakeNode) -> None:
    (result,) = node.serve(batch=batch(Operation(Code.OPEN_SESSION))).results
    assert result.value > 0
    close = encode_batch(Batch([Operation(Code.CLOSE_SESSION, sequence=1)], result.value, 1))
    assert node.serve(batch=close).success


@pytest.mark.parametrize(("remaining", "deadline"), [(0.5, 0.5), (None, None), (1e10, None)])
def test_deadline_in_a_few_hundred_years_counts_as_none(remaining: float | None, deadline: float | None) -> None:
    context = Mock(spec=grpc.ServicerContext)
    context.time_remaining.return_value = remaining
    assert remaining_time(context) == deadline


@pytest.mark.parametrize(
    ("fields", "says"),
    [
        ({}, "exactly one of the fields"),
        ({"request": "GET k", "get": b"k"}, "exactly one of the fields"),
        ({"get": b"k", "keys": b""}, "exactly one of the fields"),
        ({"get": b""}, "a key must not be empty"),
        ({"get": b"k" * 201}, "the key has 201 bytes"),
        ({"batch": b"garbage"}, "too short"),
        ({"batch": batch(Operation(Code.SET, b"k", b"v"))[:-1]}, "whose operations end at byte"),
        ({"batch": batch()}, "no operations"),
        ({"batch": batch(*[Operation(Code.DELETE, b"k")] * 7)}, "7 operations; at most 6"),
        ({"batch": batch(Operation(Code.SET, b"k"), Operation(Code.SET, b"", b"v"))}, "a key must not be empty"),
        ({"batch": batch(Operation(Code.SET, b"k" * 11))}, "the key has 11 bytes"),
        ({"batch": batch(Operation(Code.SET, b"k", b"v" * 21))}, "the value has 21 bytes"),
        ({"batch": batch(Operation(Code.COMPARE_AND_SET, b"k", b"v", b"v" * 21))}, "the value has 21 bytes"),
        ({"batch": batch(*[Operation(Code.SET, b"k", b"v" * 20)] * 5)}, "at most 200"),
    ],
)
def test_malformed_extended_request_is_refused(node: FakeNode, fields: dict[str, Any], says: str) -> None:
    code, details = node.refusal(**fields)
    assert code is INVALID
    assert says in details
    assert not node.host.submitted


@pytest.mark.parametrize("method", ["ServeClient", "AppendEntries", "RequestVote", "Status"])
def test_undecodable_request_is_refused_without_a_traceback(
    node: FakeNode, method: str, capfd: pytest.CaptureFixture[str]
) -> None:
    call: Any = node.channel.unary_unary(f"/RaftNode/{method}")
    assert call.future(b"\xff\xff", timeout=10).exception().code() is INVALID
    assert "Traceback" not in capfd.readouterr().err


def test_single_key_is_read_under_the_lease_without_the_replica(node: FakeNode) -> None:
    node.serve(request="SET k v")
    node.host.has_lease = True
    submitted = len(node.host.submitted)
    assert node.serve(request="GET k").data == "v"
    assert node.serve(get=b"k").values == [b"v"]
    assert len(node.host.submitted) == submitted
    node.serve(keys=b"")
    assert len(node.host.submitted) == submitted + 1, "a list of keys needs the replica"


# ---- not done, or unknown --------------------------------------------------------------------------------------------

EVERY_KIND = [
    {"request": "SET k v"},
    {"request": "GET k"},
    {"request": "KEYS"},
    {"batch": batch(Operation(Code.SET, b"k", b"v"))},
    {"get": b"k"},
    {"keys": b""},
]


@pytest.mark.parametrize("fields", EVERY_KIND)
def test_follower_names_the_leader(node: FakeNode, fields: dict[str, Any]) -> None:
    respond_with(node, NotLeader(2))
    reply = node.serve(**fields)
    assert (reply.success, reply.leader_id, reply.leader_address, reply.data) == (False, 2, "two:2", "")
    respond_with(node, NotLeader(0))
    reply = node.serve(**fields)
    assert (reply.success, reply.leader_id, reply.leader_address) == (False, 0, "")


@pytest.mark.parametrize("fields", [EVERY_KIND[0], EVERY_KIND[3]])
def test_lost_leadership_makes_a_write_unknown(node: FakeNode, fields: dict[str, Any]) -> None:
    respond_with(node, Unknown("leadership was lost"))
    code, details = node.refusal(**fields)
    assert code is grpc.StatusCode.UNAVAILABLE
    assert details == "leadership was lost; whether the write was or will be applied is unknown"


@pytest.mark.parametrize("fields", [EVERY_KIND[0], EVERY_KIND[3]])
def test_timeout_makes_a_write_unknown(fields: dict[str, Any]) -> None:
    """Without a deadline of the client, the node sets one."""
    with fake_node(replace(LIMITS, call_timeout=0.1)) as node:
        node.host.submit_instead = lambda item: None
        code, details = node.refusal(timeout=None, **fields)
        assert code is grpc.StatusCode.DEADLINE_EXCEEDED
        assert "unknown" in details
        (write,) = node.host.writes
        assert not write.caller.is_waiting(), "a write that is not proposed yet is dropped"


def test_deadline_of_the_client_is_kept() -> None:
    with fake_node() as node:
        node.host.submit_instead = lambda item: None
        code, _ = node.refusal(timeout=0.1, request="SET k v")
        assert code is grpc.StatusCode.DEADLINE_EXCEEDED
        wait_until(lambda: node.server.calls.count == 0, "the call is over")


def test_waiting_bytes_are_limited(node: FakeNode) -> None:
    """A write counts until the replica has responded to it, even if its client has gone."""
    waiting: list[Write] = []

    def hold(item: Input) -> None:
        assert isinstance(item, Write)
        waiting.append(item)

    node.host.submit_instead = hold
    data = batch(*[Operation(Code.SET, b"k", b"v" * 20)] * 3)
    assert len(data) <= 512, "so it counts as 512, of which two fit"
    calls = [node.begin("ServeClient", wire.ServeClientRequest(batch=data), wire.ServeClientReply) for _ in range(2)]
    wait_until(lambda: len(waiting) == 2, "both writes wait")
    assert all(call.cancel() for call in calls)
    wait_until(lambda: node.server.calls.count == 0, "their clients have gone")
    code, details = node.refusal(batch=data)
    assert code is grpc.StatusCode.RESOURCE_EXHAUSTED
    assert "nothing has been done" in details
    assert len(waiting) == 2
    node.host.submit_instead = None
    waiting[0].caller.respond(NotLeader(2))
    assert node.serve(batch=data).success
