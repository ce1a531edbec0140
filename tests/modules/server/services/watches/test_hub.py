"""Watches get every change once, in order, and with its own content."""

import random
import threading
import tracemalloc

import pytest

from raftkv.common.protocol.operations import Code, Operation
from raftkv.common.protocol.requests import RequestKind, put_operation, request_operation
from raftkv.common.rpc.sockets.accounts import Account
from raftkv.core.state.term_settings import TermSettings
from raftkv.server.api.etcd.watch_stream import WatchStream
from raftkv.server.services.watches.deletion import NextChange
from raftkv.server.services.watches.hub import EventHub, count_changes, read_changes
from raftkv.server.services.watches.limit import WatchLimit
from raftkv.server.services.watches.responses import Encoder
from raftkv.wire.etcd import rpc_pb2 as rpc
from tests.support.long_tests import LONG
from tests.support.request_machine import Machine


class Client:
    """A call of Watch, whose hub works when it is told to."""

    def __init__(self, max_changes=1000, limit=None, host="10.0.0.1"):
        self.account = Account(host)
        self.machine = Machine(TermSettings(bytes(16), 100, 10**6, 1000, 0, max_changes, 16 << 20))
        self.encoder = Encoder(lambda revision: self.header(revision).SerializeToString())
        self.reads_of_history = 0
        self.timed_out = 0
        """The number of the read of the history that gets no response in time."""
        self.hub = EventHub(self.read, self.encoder, 600.0, limit or WatchLimit(100_000, 1.0, 1 << 30))
        self.responses = []
        self.has_responded = threading.Event()
        self.reads = True
        self.held = 0
        """Bytes of requests for which the client gets no new capacity."""
        self._unread = []
        self._stream = WatchStream(self.hub, self.header, self)

    def read(self, read):
        self.reads_of_history += 1
        return None if self.reads_of_history == self.timed_out else read(self.machine)

    def header(self, revision):
        return rpc.ResponseHeader(revision=revision + 1)

    def send(self, data, sent=None):
        self.responses.append(rpc.WatchResponse.FromString(data))
        sent = sent or (lambda: None)
        if self.reads:
            sent()
            self.has_responded.set()
        else:
            self._unread.append(sent)

    def hold(self, size):
        self.held += size

    def release(self, size):
        self.held -= size

    def read_all(self):
        self.reads = True
        unread, self._unread = self._unread, []
        for sent in unread:
            sent()

    def request(self, **fields):
        self._stream.received(rpc.WatchRequest(**fields).SerializeToString())

    def request_watch(self, **fields):
        self.request(create_request=rpc.WatchCreateRequest(**fields))

    def watch(self, **fields):
        self.request_watch(**fields)
        self.work()

    def work(self):
        while self.hub.has_work:
            self.hub.run_round()

    def write(self, value):
        since = self.machine.revision
        self.machine.write(b"k", value)
        self.hub.follow(self.machine, since)

    def follow_before_compactions(self):
        """As in api/etcd/service.py, when the replica is in the middle of a round."""
        followed = [self.machine.revision]

        def follow():
            self.hub.follow(self.machine, followed[-1])
            followed.append(self.machine.revision)

        self.machine.before_compaction = follow

    def events(self):
        """(revision, value) of each."""
        return [(event.kv.mod_revision, event.kv.value) for each in self.responses for event in each.events]


@pytest.fixture
def client():
    return Client()


def test_event_has_the_content_of_its_own_change_when_the_history_forgets_fast():
    client = Client(max_changes=2)
    client.watch(key=b"k")
    written = [b"%03d" % number for number in range(100)]
    for value in written:
        client.write(value)
        client.work()
    assert client.events() == [(number + 2, value) for number, value in enumerate(written)]


@pytest.mark.parametrize("start", [1, 2, 3])
def test_watch_begins_with_the_revision_that_is_asked_for(client, start):
    client.write(b"1")
    client.write(b"2")
    client.watch(key=b"k", start_revision=start)
    assert client.events() == [(2, b"1"), (3, b"2")][max(start - 2, 0) :]


def test_watch_without_a_revision_begins_behind_the_one_that_it_is_told(client):
    client.write(b"1")
    client.watch(key=b"k")
    assert client.responses[0].header.revision == 2
    client.write(b"2")
    client.work()
    assert client.events() == [(3, b"2")]


def test_watch_does_not_report_a_write_that_preceded_its_request(client, monkeypatch):
    """The write and the request arrive while the hub processes an earlier request of the same stream."""

    def send(data, sent):
        monkeypatch.undo()
        client.write(b"1")
        client.request_watch(key=b"k")
        client.send(data, sent)

    monkeypatch.setattr(client, "send", send)
    client.watch(key=b"other")
    client.write(b"2")
    client.work()
    assert client.events() == [(3, b"2")]


def test_request_gets_a_response_while_writes_go_on(client, monkeypatch):
    """Each write is applied while the hub sends the event of the one before."""
    client.watch(key=b"k")
    send = client.send

    def send_and_write(data, sent):
        send(data, sent)
        if len(client.events()) < 100:
            client.write(b"")

    monkeypatch.setattr(client, "send", send_and_write)
    client.write(b"")
    client.request_watch(key=b"other")
    client.hub.run_round()
    assert client.responses[-1].created
    assert len(client.events()) < 10


def test_no_progress_is_reported_before_the_start_of_a_watch(client):
    """The client has resumed it at a member that is behind."""
    client.watch(key=b"k")
    client.watch(key=b"k", start_revision=3)
    client.request(progress_request={})
    client.work()
    assert len(client.responses) == 2
    client.write(b"1")
    client.request(progress_request={})
    client.work()
    assert client.responses[-1].header.revision == 2
    assert client.responses[-1].watch_id == -1


def test_client_that_stops_reading_gets_what_it_has_missed_once(client):
    client.watch(key=b"k")
    client.reads = False
    for number in range(300):
        client.write(b"%d" % number)
        client.work()
    assert len(client.events()) < 200
    client.read_all()
    client.work()
    assert client.events() == [(number + 2, b"%d" % number) for number in range(300)]


def test_client_that_does_not_read_is_sent_a_few_megabytes_of_the_history(client):
    for _ in range(10):
        client.write(bytes(999_999))
    client.reads = False
    client.watch(key=b"k", start_revision=2)
    assert 4 <= len(client.events()) <= 6
    client.read_all()
    client.work()
    assert [revision for revision, _ in client.events()] == list(range(2, 12))


def test_client_that_does_not_read_has_to_wait_with_further_requests(client):
    """Otherwise the responses could fill the node's memory."""
    client.watch(key=b"k")
    client.reads = False
    for _ in range(1000):
        client.request(progress_request={})
    client.work()
    assert len(client.responses) < 200
    assert client.held > 800 * len(rpc.WatchRequest(progress_request={}).SerializeToString())
    client.read_all()
    client.work()
    assert (len(client.responses), client.held) == (1001, 0)


def test_client_that_reads_on_while_it_is_served_from_history_misses_nothing(client, monkeypatch):
    """The first watch fills the stream, the second is passed over, and then there is capacity again."""
    client.write(bytes(5 << 20))
    client.reads = False
    for _ in range(2):
        client.request_watch(key=b"k", start_revision=2)
    monkeypatch.setattr(client.encoder, "forget", client.read_all)
    client.work()
    assert [revision for revision, _ in client.events()] == [2, 2]


@pytest.mark.parametrize("timed_out", [1, 2, 3])
def test_watch_continues_after_a_read_of_the_history_has_timed_out(client, timed_out):
    client.watch(key=b"k")
    client.reads = False
    for number in range(300):
        client.write(b"%d" % number)
        client.work()
    client.timed_out = client.reads_of_history + timed_out
    client.read_all()
    client.work()
    assert client.events() == [(number + 2, b"%d" % number) for number in range(300)]


def test_thread_continues_after_a_read_of_the_history_has_timed_out(client):
    client.timed_out = 1
    client.hub.start()
    client.request_watch(key=b"k")
    assert client.has_responded.wait(10)
    client.hub.stop()


def test_watch_whose_history_is_gone_names_the_oldest_revision_that_is_left():
    client = Client(max_changes=2)
    for number in range(20):
        client.write(b"%d" % number)
    client.watch(key=b"k", start_revision=3)
    oldest = client.responses[-1].compact_revision
    assert client.responses[-1].canceled
    client.watch(key=b"k", start_revision=oldest)
    assert client.events()[0][0] == oldest


def test_watch_misses_nothing_after_another_has_ended_in_a_round_that_also_lost_its_history():
    client = Client(max_changes=2)

    def write_more_than_is_copied():
        for _ in range(20):
            client.write(b"old")

    NextChange(client.hub, b"k", b"", 0, write_more_than_is_copied)
    client.work()
    client.write(b"old")
    client.hub.notify()
    client.work()
    assert client.hub.count == 0
    client.watch(key=b"k")
    client.write(b"new")
    client.work()
    assert [value for _, value in client.events()] == [b"new"]


def test_watch_from_a_future_revision_misses_nothing_when_many_changes_arrive_at_once():
    """As with a snapshot that a follower gets after a long time."""
    client = Client(max_changes=8)
    client.watch(key=b"k")
    client.watch(key=b"k", start_revision=5)
    client.watch(key=b"k", start_revision=30)
    for number in range(30):
        client.write(b"%d" % number)
    client.work()
    ended = [response.watch_id for response in client.responses if response.canceled]
    assert (ended, client.events()) == ([0, 1], [(30, b"28"), (31, b"29")])


def test_previous_value_is_the_one_before_the_whole_transaction(client):
    client.write(b"old")
    client.watch(key=b"k", prev_kv=True)
    put = rpc.RequestOp(request_put=rpc.PutRequest(key=b"k", value=b"new"))
    delete_all = rpc.RequestOp(request_delete_range=rpc.DeleteRangeRequest(key=b"\0", range_end=b"\0"))
    client.machine.run(request_operation(RequestKind.TXN, rpc.TxnRequest(success=[put, delete_all, put])))
    client.hub.notify()
    client.work()
    assert [event.prev_kv.value for event in client.responses[-1].events] == [b"old", b"old", b""]


def test_changes_that_the_replica_hands_over_need_no_read_of_the_history(client):
    client.watch(key=b"k")
    before = client.reads_of_history
    for number in range(30):
        client.write(b"%d" % number)
        if number % 3 == 0:
            client.work()
    client.work()
    assert client.events() == [(number + 2, b"%d" % number) for number in range(30)]
    assert client.reads_of_history == before


def test_watch_gets_changes_that_were_compacted_before_they_were_sent():
    client = Client(max_changes=2)
    client.watch(key=b"k")
    for number in range(10):
        client.write(b"%d" % number)
    client.work()
    assert client.events() == [(number + 2, b"%d" % number) for number in range(10)]


@pytest.mark.parametrize("has_task", [False, True])
@pytest.mark.parametrize("count", [3, 5000])
def test_watch_gets_changes_that_were_compacted_in_the_round_that_applied_them(client, count, has_task):
    client.watch(key=b"k")
    client.follow_before_compactions()
    put = put_operation(rpc.PutRequest(key=b"k"))
    client.machine.run(*[put] * count)
    compaction = rpc.CompactionRequest(revision=client.machine.revision + 1)
    client.machine.run(request_operation(RequestKind.COMPACT, compaction))
    if has_task:
        client.request(progress_request={})
    client.work()
    assert [revision for revision, _ in client.events()] == list(range(2, count + 2))


def test_watch_gets_changes_of_an_entry_that_is_too_large_for_the_history():
    client = Client(max_changes=2)
    client.watch(key=b"k")
    client.follow_before_compactions()
    client.machine.run(*[put_operation(rpc.PutRequest(key=b"k"))] * 10)
    client.work()
    assert [revision for revision, _ in client.events()] == list(range(2, 12))


def test_watch_gets_changes_that_were_compacted_while_the_hub_waited_to_read_them(client, monkeypatch):
    def read(read):
        monkeypatch.undo()
        client.write(b"1")
        client.machine.run(request_operation(RequestKind.COMPACT, rpc.CompactionRequest(revision=2)))
        client.write(b"2")
        client.machine.run(request_operation(RequestKind.COMPACT, rpc.CompactionRequest(revision=3)))
        return client.read(read)

    client.watch(key=b"k")
    monkeypatch.setattr(client.hub, "_read", read)
    client.hub.notify()
    client.work()
    assert client.events() == [(2, b"1"), (3, b"2")]


@pytest.mark.parametrize("seed", range(300 if LONG else 20))
def test_watch_gets_each_change_once_whenever_the_hub_runs(seed):
    rng, client = random.Random(seed), Client()
    first, written = None, []
    for number in range(60):
        match rng.choices(["write", "work", "watch", "stop reading", "go on reading"], [20, 6, 1, 1, 2])[0]:
            case "write":
                client.write(b"%d" % number)
                written.append((client.machine.revision + 1, b"%d" % number))
            case "work" if client.hub.has_work:
                client.hub.run_round()
            case "watch" if first is None:
                first = len(written)
                client.watch(key=b"k")
            case "stop reading":
                client.reads = False
            case "go on reading":
                client.read_all()
    client.read_all()
    client.work()
    assert client.events() == ([] if first is None else written[first:]), f"seed {seed}"


def test_read_of_the_history_counts_the_values_that_deletions_have_removed():
    machine = Client().machine
    for number in range(12):
        machine.write(b"%d" % number, bytes(400_000))
    first = machine.revision + 1
    for number in range(12):
        machine.run(Operation(Code.DELETE, b"%d" % number))
    found = read_changes(machine, first)
    assert (count_changes(found.pieces), found.revision) == (2, first + 1)


def with_many_keys(count):
    client = Client(max_changes=10**6)
    client.machine.run(*[Operation(Code.SET, b"m/%05d" % number) for number in range(count)])
    return client


def delete_many_keys(client):
    """Returns the revision before."""
    client.machine.run(request_operation(RequestKind.DELETE_RANGE, rpc.DeleteRangeRequest(key=b"m/", range_end=b"m0")))
    return client.machine.revision - 1


def revisions_of(client, watch_id):
    return [event.kv.mod_revision for each in client.responses if each.watch_id == watch_id for event in each.events]


def test_large_deletion_is_not_copied_for_an_unrelated_watcher():
    client = with_many_keys(30_000)
    client.watch(key=b"k")
    since = delete_many_keys(client)
    tracemalloc.start()
    try:
        client.hub.follow(client.machine, since)
        client.work()
        _, peak_bytes = tracemalloc.get_traced_memory()
    finally:
        tracemalloc.stop()
    assert peak_bytes < 8 * 30_000
    assert client.hub.revision == client.machine.revision


@pytest.mark.parametrize(
    ("key", "end", "count"),
    [
        *((b"m/00000", b"", 1), (b"m/05999", b"", 1), (b"a", b"m/00001", 1), (b"a", b"m/00000", 0)),
        *((b"m/05999", b"z", 1), (b"a", b"\0", 6000), (b"n", b"\0", 0), (b"m/03", b"m/04", 1000)),
    ],
)
def test_watcher_gets_its_part_of_a_large_deletion(key, end, count):
    client = with_many_keys(6000)
    client.watch(key=key, range_end=end)
    client.hub.follow(client.machine, delete_many_keys(client))
    client.work()
    keys = [event.kv.key for response in client.responses for event in response.events]
    assert len(keys) == len(set(keys)) == count


def test_watch_from_far_back_holds_up_no_other_even_while_new_ones_arrive():
    client = with_many_keys(30_000)
    client.request_watch(key=b"m/29999", start_revision=2)
    client.request_watch(key=b"m/29999", start_revision=27_000)
    for _ in range(9):
        client.request_watch(key=b"m/29999", start_revision=30_001)
        client.hub.run_round()
    assert [revisions_of(client, id) for id in range(3)] == [[], [30_001], [30_001]]
    client.work()
    assert revisions_of(client, 0) == [30_001]


def test_watches_that_resume_at_many_revisions_share_reads_and_miss_nothing():
    client = Client(max_changes=10**6)
    client.machine.run(*[Operation(Code.SET, b"other" if number % 500 else b"k") for number in range(20_000)])
    starts = random.Random(1).sample(range(2, 20_000), 100)
    for start in starts:
        client.request_watch(key=b"k", start_revision=start)
    client.work()
    for id, start in enumerate(starts):
        assert revisions_of(client, id) == [each for each in range(2, 20_000, 500) if each >= start]
    assert client.reads_of_history < 70
