"""Long reads take turns, and wait for capacity."""

import pytest

from raftkv.core.state.sorting import Sorter
from raftkv.server.services.failures import TOO_MANY_READS
from raftkv.server.services.kv import range_reads
from raftkv.server.services.kv.service import KV
from raftkv.server.services.requests.proposer import Proposer
from raftkv.wire.etcd import rpc_pb2 as rpc
from tests.modules.server.services.kv.test_service import leader_with
from tests.support.compiled import plain_only
from tests.support.fake_host import UNCHECKED
from tests.support.request_machine import Machine


class Reader:
    def __init__(self):
        self.machine = machine = Machine()
        for number in range(1100):
            machine.put(b"%04d" % number, b"", 0, 1)
        self.background, self.replies, self.lacks_budget = [], [], False
        proposer, sorter = Proposer(leader_with(machine), link=None, timeout=10.0), Sorter(machine, None)
        self.kv = KV(proposer, sorter, self.background.append, 128, lacks_budget=lambda _: self.lacks_budget)

    def read(self, name, **options):
        request = rpc.RangeRequest(key=b"\0", range_end=b"\0", **options)
        return self.kv.encoded_range(request, UNCHECKED, lambda outcome: self.replies.append((name, outcome)))

    def work(self):
        """Return the names of the completed reads."""
        while self.background:
            assert len(self.background) == 1, "one at a time"
            self.background.pop()()
        return [name for name, _ in self.replies]


def test_long_reads_take_turns_and_quick_ones_pass_them():
    reader = Reader()
    reader.read("first")
    reader.read("cancelled").give_up()
    reader.read("failing", revision=1 << 40, sort_target="MOD")
    reader.read("last")
    reader.read("quick", limit=10)
    assert reader.work() == ["quick", "first", "failing", "last"]


def test_only_reads_that_may_return_many_keys_wait_for_the_response_budget():
    reader = Reader()
    reader.lacks_budget = True
    reader.read("all")
    reader.read("newest", limit=1, sort_target="MOD")
    reader.kv.ranges.tick()
    assert reader.work() == ["newest"]
    reader.lacks_budget = False
    reader.kv.ranges.tick()
    assert reader.work() == ["newest", "all"]


@plain_only
def test_read_that_has_waited_for_too_long_is_refused(monkeypatch: pytest.MonkeyPatch):
    reader = Reader()
    reader.lacks_budget = True
    reader.read("all")
    monkeypatch.setattr(range_reads, "LONGEST_WAIT_S", 0.0)
    reader.kv.ranges.tick()
    assert reader.replies == [("all", TOO_MANY_READS)]


def test_range_is_read_although_earlier_ones_of_its_transaction_have_made_it_slow():
    """The index keeps the order of creation for only a few ranges."""
    reader, oldest = Reader(), {"sort_target": "CREATE", "limit": 1}
    grown = rpc.RangeRequest(key=b"0100", range_end=b"2", **oldest)
    reader.kv.encoded_range(grown, UNCHECKED, lambda _: None)
    reader.machine.put(b"1100", b"", 0, 1)
    others = [rpc.RangeRequest(key=b"0", range_end=b"%04d" % end, **oldest) for end in range(50, 60)]
    request = rpc.TxnRequest(success=[rpc.RequestOp(request_range=each) for each in [grown, *others]])
    reader.kv.txn(request, UNCHECKED, reader.replies.append)
    response = rpc.TxnResponse.FromString(reader.replies[0].encode())
    assert [len(each.response_range.kvs) for each in response.responses] == [1] * 11
