"""Which grants the leader refuses."""

from itertools import count
from types import SimpleNamespace

import pytest

from raftkv.common.protocol import signatures as ops
from raftkv.common.protocol.operations import Code, Operation, count_operations, encode_arguments, encode_operations
from raftkv.common.protocol.requests import ENDS_WITH_KEYS, HEARTBEAT_LEASE, RequestKind, request_operation
from raftkv.core.state.etcd.leases import LeaseRecord, Leases
from raftkv.server.config import NodeConfig
from raftkv.server.node.settings import service_limits
from raftkv.server.services.admission import lease_limit as limit
from raftkv.server.services.admission.lease_limit import MIN_LEASES, LeaseLimit
from raftkv.wire.etcd.rpc_pb2 import LeaseGrantRequest
from tests.modules.server.api.native.test_client_stream import Client, Held
from tests.support.fake_host import fake_node

RESERVED = 3


def grant(id, ttl=301, secret=b""):
    return request_operation(RequestKind.LEASE_GRANT, LeaseGrantRequest(ID=id, TTL=ttl), secret)


KINDS = {
    "short": lambda id: grant(id, 300),
    "ttl": lambda id: grant(id, 86400, ENDS_WITH_KEYS),
    "celery": lambda id: grant(id, 86400, HEARTBEAT_LEASE),
    "lock": lambda id: Operation(*encode_arguments(ops.Lock(b"n", b"", id, 600))),
    "shared": lambda id: Operation(*encode_arguments(ops.LockShared(b"n", b"", id, 600))),
    "job": lambda id: Operation(*encode_arguments(ops.TakeJob(b"n", id, 600))),
    "group": lambda id: Operation(*encode_arguments(ops.TakeAnyJob(b"n", id, 600))),
}


def leases(ids):
    return Leases(dict.fromkeys(ids, LeaseRecord(60)))


class Leader:
    def __init__(self):
        self.is_leader, self.now, self._ids = True, 100.0, count(10**9)
        self.state = SimpleNamespace(leases=leases(range(MIN_LEASES)), max_state_bytes=1, state_bytes=0)
        self.limit = LeaseLimit(self)

    def refused(self, *operations, skipped=(), **caller):
        return [*self.limit.check_batch(encode_operations(operations, 0, 0), len(operations), skipped, **caller)]

    def granted(self, kind, user=""):
        ids = [
            id for id in [next(self._ids) for _ in range(2 * RESERVED)] if not self.refused(KINDS[kind](id), user=user)
        ]
        self.state.leases.update(leases(ids))
        return ids


@pytest.fixture
def leader(monkeypatch):
    """It is at its limit."""
    leader = Leader()
    monkeypatch.setattr(limit, "RESERVED_LEASES", RESERVED)
    monkeypatch.setattr(limit, "time", SimpleNamespace(monotonic=lambda: leader.now))
    return leader


@pytest.mark.parametrize(("max_bytes", "leases"), [(1, 1000), (NodeConfig().max_state_bytes, 131_072), (0, 0)])
def test_limit_follows_that_of_the_state(leader, max_bytes, leases):
    leader.state.max_state_bytes = max_bytes
    assert (leader.limit.max_leases, leader.refused(grant(-1))) == (leases, [0] * (leases == MIN_LEASES))


def test_grants_of_one_batch_count_together(leader):
    del leader.state.leases[1]
    assert leader.refused(grant(-1), grant(-2), Operation(Code.SET, b"k"), grant(-3), skipped={0}) == [3]


@pytest.mark.parametrize("kind", KINDS)
def test_reserve_lasts_far_above_the_limit_and_is_freed_by_the_end_of_its_leases(leader, kind):
    leader.state.leases = leases(range(50 * MIN_LEASES))
    ids = leader.granted(kind)
    assert len(ids) == RESERVED
    leader.now += 1000
    assert leader.granted(kind) == []
    del leader.state.leases[ids[0]]
    leader.now += 1
    assert len(leader.granted(kind)) == 1


def test_reserves_are_separate(leader):
    assert [len(leader.granted(kind)) for kind in ("short", "ttl", "celery", "lock")] == [RESERVED] * 4


@pytest.mark.parametrize("kind", KINDS)
def test_user_that_uses_up_a_reserve_stops_only_itself(leader, kind, monkeypatch):
    monkeypatch.setattr(limit, "LEASES_PER_USER", 2)
    assert len(leader.granted(kind, "shop")) == RESERVED + 2
    first, _ = leader.granted(kind, "mail")
    leader.state.leases.remove(first)
    leader.now += 1
    assert [leader.refused(grant(-1), user=user) for user in ("shop", "", "mail")] == [[0], [0], []]


def test_only_a_follower_can_vouch_for_a_users_grant(leader):
    follower = Leader()
    follower.is_leader = False
    marks = [follower.limit.mark_for_leader(-id, "mail") for id in range(1, MIN_LEASES // 10 + 2)]
    last, excess = (grant(-1, secret=mark) for mark in marks[-2:])
    assert (leader.refused(last, excess, is_forwarded=True), leader.refused(last)) == ([1], [0])


@pytest.mark.parametrize(
    ("key", "ends_with_keys", "counted"),
    [(b"a/done", True, 0), (b"c/bindings//q//alive", False, 0), (b"c/sent/" + b"a" * 32, False, 0), (b"a", False, 1)],
)
def test_lease_that_exists_for_its_keys_counts_only_without_them(key, ends_with_keys, counted):
    table = leases([2])
    table.grant(1, 60, 0, b"", ends_with_keys)
    for end, left in ((lambda: table.detach(1, key), 2), (lambda: table.remove(1), 1)):
        table.attach(1, key)
        assert table.counted == Leases(table.frozen()).counted == 1 + counted
        end()
        assert table.counted == left


def test_operations_that_add_no_lease_are_never_refused(leader):
    leader.granted("lock")
    reuse, undecodable = Operation(*encode_arguments(ops.TakeJob(b"n", -1))), grant(-1)._replace(value=b"\xff")
    assert leader.refused(grant(1), KINDS["lock"](1), reuse, undecodable, Operation(Code.LOCK, b"n")) == []


def test_follower_leaves_the_decision_to_the_leader(leader):
    leader.is_leader = False
    assert leader.limit.check_request(LeaseGrantRequest(ID=-1, TTL=86400)) is None


@pytest.mark.parametrize("ttl", [86400, 60])
def test_pending_grants_count_until_their_outcome(leader, ttl):
    for id in range(RESERVED if ttl == 86400 else 0):
        del leader.state.leases[id]
    grants = [grant(-1 - n, ttl) for n in range(RESERVED)]
    assert leader.refused(*grants) == []
    end = leader.limit.count_pending(encode_operations(grants, 0, 0))
    leader.now += 1000
    assert leader.refused(grants[0], grant(-9, ttl)) == [1]
    end()
    leader.now += 1
    assert leader.refused(grant(-9, ttl)) == []


def test_batches_that_wait_for_their_commit_stay_within_the_limit(monkeypatch):
    monkeypatch.setattr(LeaseLimit, "max_leases", 5000)
    with fake_node(service_limits(NodeConfig())) as node:
        held, client = Held(node), Client(node)
        for n in (1, 2):
            client.send(n, batch=encode_operations([grant((n << 50) + id) for id in range(4000)], 0, 0))
        held.wait_for(2)
        assert [count_operations(write.proposal.payload) for write in held.items] == [4000, 1000]
