"""A long list of leases is encoded without the replica's lock, and once for all callers that wait."""

import tracemalloc

from raftkv.common.protocol import signatures as ops
from raftkv.server.services.auth.callers import Callers
from raftkv.server.services.failures import TIMED_OUT
from raftkv.server.services.leases.listing import LeaseListing
from raftkv.server.services.requests.proposer import Proposer
from raftkv.server.services.steps import run_steps
from raftkv.wire.etcd import rpc_pb2 as rpc
from tests.modules.core.state.test_deadlines import run
from tests.modules.server.services.kv.test_service import leader_with
from tests.support.workers import Workplace


class Member:
    def __init__(self, keys, **options):
        self.machine = Workplace(9)
        self.machine.grant(-7, 60)
        run(self.machine, *[ops.SetWithTtl(b"%d" % number, b"", 60) for number in range(keys)])
        self.background = []
        self.responses = []
        self.proposer = Proposer(leader_with(self.machine), link=None, timeout=10.0)
        self._listing = LeaseListing(self.proposer, self.background.append, **options)

    def ask(self):
        run_steps(self._listing.read(Callers(self.machine, str).unchecked), self.responses.append)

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
