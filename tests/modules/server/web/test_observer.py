"""Combines the views of all members into one state of the cluster."""

import json
import threading
from collections import Counter
from functools import partial
from queue import SimpleQueue

import pytest

from raftkv.common.protocol.versions import TOO_OLD
from raftkv.common.rpc import StatusCode
from raftkv.common.rpc.errors import RpcError
from raftkv.server.web import observer
from raftkv.server.web.observer import Observer, read_clock
from raftkv.wire.raft_pb2 import StatusReply
from tests.support.processes import wait_until


class FakeMember:
    """Responds at once, with a clock of its own."""

    def __init__(self, id, ahead=0.0):
        self.id, self.ahead = id, ahead
        self.is_silent, self.old_reply, self.error = False, None, ""
        self.run, self.events, self.sent, self.counted_since = "first", [], [], 1.0
        self.last = 1

    def note(self, kind, at):
        """Note an event at this time of the observer's clock."""
        self.events.append([len(self.events) + 1, at + self.ahead, kind, 1, 0, {}])

    def reply(self, request):
        if self.old_reply:
            return self.old_reply
        member = {"id": self.id, "address": "its own", "state": "up", "error": "", "role": "follower"}
        member |= {"log": {"last": self.last}, "lease": None, "lease_wait": 0.0, "election": 0.5}
        after = request.after if request.run == self.run else 0
        view = {"run": self.run, "time": read_clock() + self.ahead, "member": member, "sent": self.sent}
        events = [event for event in self.events if event[0] > after]
        return StatusReply(view=json.dumps(view | {"events": events, "counted_since": self.counted_since}).encode())


class Members:
    def __init__(self, *members):
        self.members = {member.id: member for member in members}
        self.asked, self.cancelled = Counter(), Counter()

    def addresses(self):
        return {id: f"host:{id}" for id in self.members}

    def ask(self, id, address, request, done):
        assert address == f"host:{id}"
        self.asked[id] += 1
        member = self.members[id]
        if not member.is_silent:
            code = StatusCode.UNAVAILABLE if member.error else StatusCode.OK
            done(member.reply(request.view).SerializeToString(), RpcError(code, member.error))
        return lambda: self.cancelled.update([id])


@pytest.fixture
def members():
    return Members(FakeMember(1), FakeMember(2, ahead=1000.0), FakeMember(3, ahead=-50.0))


@pytest.fixture
def observed(members, monkeypatch):
    monkeypatch.setattr(observer, "INTERVAL_S", 0.01)
    found = Observer(members.addresses, members.ask)
    found.observe = partial(found.observe, timeout=20)  # also on a busy machine
    yield found
    found.close()


def states(moment):
    return [member["state"] for member in moment["members"]]


def test_first_moment_has_all_members(observed):
    moment = observed.observe()
    assert states(moment) == ["up"] * 3
    assert [member["address"] for member in moment["members"]] == ["host:1", "host:2", "host:3"]


@pytest.mark.parametrize(
    "damage",
    [
        lambda view: b"no JSON",
        lambda view: view.replace(b'"sent"', b'"other"'),
        lambda view: view.replace(b'"events": []', b'"events": [["one", 0, "vote", 1, 0, {}]]'),
        lambda view: view.replace(b'"first"', b"1"),
    ],
)
def test_member_whose_view_cannot_be_read_is_unreachable_until_it_can(observed, members, damage):
    member = members.members[2]
    reply = member.reply
    member.reply = lambda request: StatusReply(view=damage(reply(request).view))
    moment = observed.observe()
    assert states(moment) == ["up", "unreachable", "up"]
    assert moment["members"][1]["error"].startswith("its response cannot be read")
    member.reply = reply
    wait_until(lambda: states(observed.observe()) == ["up"] * 3, "the member is shown again")


def test_events_of_all_clocks_are_in_the_order_of_time(observed, members):
    now = read_clock()
    members.members[2].note("candidate", now - 3)
    members.members[3].note("vote", now - 2)
    members.members[2].note("leader", now - 1)
    members.members[1].note("term", now - 0.5)
    moment = observed.observe()
    assert [event["kind"] for event in moment["events"]] == ["candidate", "vote", "leader", "term"]
    assert [event["number"] for event in moment["events"]] == [1, 2, 3, 4]
    assert moment["events"][0]["time"] == pytest.approx(now - 3, abs=0.2)


def test_reader_gets_each_event_once(observed, members):
    members.members[1].note("vote", read_clock())
    first = observed.observe()
    assert len(first["events"]) == 1
    assert observed.observe(first["run"], 1)["events"] == []
    members.members[1].note("leader", read_clock())
    wait_until(lambda: observed.observe(first["run"], 1)["events"], "the next event")
    assert [event["number"] for event in observed.observe(first["run"], 1)["events"]] == [2]
    assert len(observed.observe("another observer", 1)["events"]) == 2


def test_events_of_a_restarted_member_are_shown(observed, members):
    member = members.members[1]
    member.note("vote", read_clock())
    observed.observe()
    member.run, member.events = "second", []
    member.note("start", read_clock())
    wait_until(lambda: len(observed.observe()["events"]) == 2, "the event after the restart")


def test_silent_member_does_not_delay_the_others(observed, members, monkeypatch):
    monkeypatch.setattr(observer, "TIMEOUT_S", 3600.0)
    observed.observe()
    members.members[2].is_silent = True
    for last in 77, 78, 79:  # the first news may be from a round that the member has still responded to
        members.members[1].last = last
        wait_until(lambda last=last: observed.observe()["members"][0]["log"]["last"] == last, "the others' news")
    assert not members.cancelled[2]


def test_silent_member_counts_as_unreachable_until_it_responds(observed, members, monkeypatch):
    monkeypatch.setattr(observer, "TIMEOUT_S", 0.05)
    observed.observe()
    members.members[2].is_silent = True
    wait_until(lambda: states(observed.observe()) == ["up", "unreachable", "up"], "it counts as unreachable")
    members.members[1].last = 77
    wait_until(lambda: observed.observe()["members"][0]["log"]["last"] == 77, "the others' news")
    lost = observed.observe()["members"][1]
    assert (lost["log"]["last"], "no response" in lost["error"]) == (1, True)
    assert members.cancelled[2]
    members.members[2].is_silent = False
    wait_until(lambda: states(observed.observe()) == ["up"] * 3, "it responds again")


def test_first_moment_waits_for_a_silent_member_only_until_its_timeout(observed, members):
    members.members[3].is_silent = True
    assert states(observed.observe()) == ["up", "up", "unreachable"]


def test_first_moment_does_not_wait_longer_if_all_members_are_silent(observed, members, monkeypatch):
    monkeypatch.setattr(observer, "TIMEOUT_S", 0.05)
    for member in members.members.values():
        member.is_silent = True
    moments = SimpleQueue()
    threading.Thread(target=lambda: moments.put(observed.observe(timeout=3600)), daemon=True).start()
    assert states(moments.get(timeout=30)) == ["unreachable"] * 3


def test_dead_member_is_shown_as_it_was_last(observed, members):
    observed.observe()
    members.members[1].error = "connection refused"
    wait_until(lambda: states(observed.observe())[0] == "unreachable", "it is unreachable")
    assert observed.observe()["members"][0]["error"] == "connection refused"
    assert observed.observe()["members"][0]["role"] == "follower"


@pytest.mark.parametrize("reply", [StatusReply(id=1), StatusReply(id=1, version="1.10.0", view=b"{}")])
def test_member_older_than_the_oldest_peer_release_is_shown_with_how_to_upgrade(observed, members, reply):
    members.members[1].old_reply = reply
    old = observed.observe()["members"][0]
    assert (old["state"], old["error"]) == ("unreachable", TOO_OLD)


def test_members_are_polled_only_while_a_page_is_open(members, monkeypatch):
    monkeypatch.setattr(observer, "INTERVAL_S", 0.01)
    now = read_clock()
    monkeypatch.setattr(observer, "read_clock", lambda: now)
    observed = Observer(members.addresses, members.ask)
    of_other_tests = set(threading.enumerate())
    observed.observe(timeout=20)
    assert members.asked.total()
    now += observer.ATTENTION_S + 1
    for thread in set(threading.enumerate()) - of_other_tests:  # none if it has ended already
        if thread.name == "observer":
            thread.join(20)
            assert not thread.is_alive()
    asked = members.asked.total()
    assert states(observed.observe(timeout=20)) == ["up"] * 3
    assert members.asked.total() > asked
    observed.close()


def test_more_readers_cause_no_more_requests_to_the_members(members):
    observed = Observer(members.addresses, members.ask)
    for _ in range(1000):
        observed.observe()
    assert max(members.asked.values()) < 100
    observed.close()


def test_traffic_is_what_was_sent_since_the_last_moment(observed, members):
    member = members.members[1]
    member.sent = [[2, "heartbeat", False, 100, 0]]  # before anybody looked
    first = observed.observe()
    member.sent = [[2, "heartbeat", False, 102, 0], [3, "entries", False, 1, 5]]
    wait_until(lambda: len(observed.observe(since=first["time"])["traffic"]) == 2, "the messages")
    moment = observed.observe(since=first["time"])
    assert [(t["recipient"], t["kind"], t["count"], t["entries"]) for t in moment["traffic"]] == [
        (2, "heartbeat", 2, 0),
        (3, "entries", 1, 5),
    ]
    assert observed.observe(since=moment["time"])["traffic"] == []


def test_removed_member_disappears(observed, members):
    observed.observe()
    del members.members[2]
    wait_until(lambda: len(observed.observe()["members"]) == 2, "it is gone")


def test_memory_does_not_grow_while_a_page_is_open(observed, members, monkeypatch):
    member = members.members[1]
    first = observed.observe()
    for round in range(3):
        for _ in range(observer._MAX_EVENTS):
            member.note("vote", read_clock())
        last = member.events[-1][0]
        wait_until(lambda last=last: observed._known[1].request.after == last, f"round {round}")
        assert len(observed.observe()["events"]) == observer._MAX_EVENTS
    assert observed.observe(first["run"])["events"][-1]["number"] == 3 * observer._MAX_EVENTS
