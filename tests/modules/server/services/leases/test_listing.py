"""A long list of leases is encoded without the replica's lock, and once for all callers that wait."""

import tracemalloc

import pytest

from raftkv.common.protocol import signatures as ops
from raftkv.core.state.auth.auth import Auth, AuthRole, User
from raftkv.core.state.auth.rights import ALL_KEYS, PermissionType
from raftkv.server.services.auth.callers import Caller, Callers
from raftkv.server.services.failures import TIMED_OUT
from raftkv.server.services.leases.listing import LeaseListing
from raftkv.server.services.requests.proposer import Proposer
from raftkv.server.services.steps import run_steps
from raftkv.wire.etcd import rpc_pb2 as rpc
from tests.modules.core.state.test_deadlines import run
from tests.modules.server.services.kv.test_service import leader_with
from tests.support.workers import Workplace

READ, WRITE, READWRITE = PermissionType
OWN = b"a/", b"a0"


class Member:
    def __init__(self, keys, **options):
        self.machine = Workplace(9)
        self.machine.grant(-7, 60)
        run(self.machine, *[ops.SetWithTtl(b"%d" % number, b"", 60) for number in range(keys)])
        self.background = []
        self.responses = []
        self.proposer = Proposer(leader_with(self.machine), link=None, timeout=10.0)
        self._listing = LeaseListing(self.proposer, self.background.append, **options)

    def ask(self, user=""):
        auth = self.machine.auth
        caller = Caller(user, auth.rights(user), auth, self.machine) if user else Callers(self.machine, str).unchecked
        run_steps(self._listing.read(caller), self.responses.append)

    def allow(self, revision=1, **permissions):
        """Give each user a role with these permissions."""
        users = {name: User(roles=frozenset({name})) for name in permissions}
        roles = {name: AuthRole(each) for name, each in permissions.items()}
        self.machine.auth = Auth(True, revision, b"key", users, roles, restricted_at=revision)

    def listed(self):
        """Finish all lists, and return their ids."""
        while self.background:
            self.background.pop()()
        decode = rpc.LeaseLeasesResponse.FromString
        responses = [decode(each) if isinstance(each, bytes) else each for each in self.responses]
        return [[lease.ID for lease in each.leases] for each in responses]

    def expected(self):
        leases = [{"ID": id} for id in (*self.machine.leases, *self.machine.leases.deadlines)]
        return rpc.LeaseLeasesResponse(header=self.proposer.header(self.machine.revision), leases=leases)


def test_short_list_needs_no_other_thread():
    member = Member(3)
    member.ask()
    assert member.responses == [member.expected()]


def test_brief_list_omits_only_deadlines_and_only_if_there_are_many():
    few, many = Member(3, max_deadlines=3), Member(3000, max_deadlines=3)
    few.ask()
    assert few.responses == [few.expected()]
    many.ask()
    assert [(len(each.leases), each.omitted) for each in many.responses] == [(len(many.machine.leases), 3000)]
    for id in range(-2000, -10):
        many.machine.grant(id, 60)
    many.ask()
    many.background.pop()()
    response = rpc.LeaseLeasesResponse.FromString(many.responses[1])
    assert [each.ID for each in response.leases] == [*many.machine.leases]
    assert response.omitted == 3000


def test_only_the_bytes_of_the_ids_are_copied_under_the_lock():
    member = Member(10_000)
    tracemalloc.start()
    try:
        member.ask()
        _, peak_bytes = tracemalloc.get_traced_memory()
    finally:
        tracemalloc.stop()
    assert peak_bytes < 16 * 10_000
    assert member.responses == []


def test_callers_share_the_next_list_and_each_list_is_of_one_revision():
    member = Member(3000)
    before = member.expected()
    member.ask()
    run(member.machine, ops.Delete(b"5"), ops.SetWithTtl(b"new", b"", 1))
    for _ in range(3):
        member.ask()
    for _ in range(2):
        assert len(member.background) == 1
        member.background.pop()()
    assert [*map(rpc.LeaseLeasesResponse.FromString, member.responses)] == [before, *[member.expected()] * 3]


def test_list_that_has_failed_does_not_block_the_next(monkeypatch):
    member = Member(3000)
    member.ask()
    member.ask()
    with monkeypatch.context() as patch:
        patch.setattr(member.proposer.host, "enqueue", lambda _: None)
        member.background.pop()()
    member.proposer.fail_all(TIMED_OUT)
    member.ask()
    member.background.pop()()
    first, failed, last = member.responses
    assert failed.kind is TIMED_OUT
    assert last == first


def attach(member, lease, *keys):
    member.machine.grant(lease, 60)
    for key in keys:
        member.machine.write(key, lease=lease)


@pytest.mark.parametrize("others", [0, 3000])
def test_user_gets_the_leases_of_which_it_may_read_all_keys(others):
    member = Member(others)
    attach(member, 1, b"a/1", b"a/2")
    attach(member, 2, b"a/3", b"b/1")
    run(member.machine, ops.SetWithTtl(b"a/expiring", b"", 6000))
    member.allow(reader={OWN: READ}, writer={OWN: WRITE})
    member.ask("reader")
    member.ask("writer")
    assert member.listed() == [[1, member.machine.leases.deadlines.last], []]


def test_lease_without_keys_is_listed_only_for_a_user_who_may_read_and_write_all_keys():
    member = Member(0)
    attach(member, 1, b"key")
    member.allow(auditor={ALL_KEYS: READ}, owner={ALL_KEYS: READWRITE})
    member.ask("auditor")
    member.ask("owner")
    assert member.listed() == [[1], [-7, 1]]


def test_large_leases_are_checked_in_the_background_with_pauses(monkeypatch):
    pauses = []
    monkeypatch.setattr("raftkv.server.services.leases.listing.let_others_run", lambda: pauses.append(None))
    member = Member(0)
    attach(member, 1, *[b"a/%d" % number for number in range(2000)])
    attach(member, 2, *[b"a/x%d" % number for number in range(2000)], b"b/1")
    member.allow(ann={OWN: READ})
    member.ask("ann")
    assert member.responses == []
    assert member.listed() == [[1]]
    assert len(pauses) >= 4


def test_waiting_callers_share_a_list_only_if_they_have_the_same_rights():
    member = Member(3000)
    attach(member, 1, b"a/1")
    attach(member, 2, b"b/1")
    member.allow(ann={OWN: READ}, bob={(b"b/", b"b0"): READ})
    for user in "ann", "bob", "ann", "bob", "ann":
        member.ask(user)
    for _ in range(3):
        assert len(member.background) == 1
        member.background.pop()()
    assert member.background == []
    assert member.listed() == [[1], [2], [2], [1], [1]]


def test_right_that_is_revoked_while_the_list_is_made_shows_no_lease():
    member = Member(3000)
    attach(member, 1, b"a/1")
    member.allow(ann={OWN: READ})
    member.ask("ann")
    member.allow(revision=2, ann={})
    assert member.listed() == [[]]
