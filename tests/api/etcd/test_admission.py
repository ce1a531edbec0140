"""Which calls a member refuses or ends when it is removed, is a learner, or knows no leader."""

import time
from contextlib import suppress
from types import SimpleNamespace

import pytest

from raftkv.api.etcd.admission import Admission
from raftkv.raft.types import Configuration
from raftkv.replica.replica import Status
from raftkv.rpc import StatusCode
from raftkv.rpc.call import Refusal
from raftkv.server.failures import NO_CONNECTION, NOT_FOR_LEARNERS
from raftkv.wire.etcd import rpc_pb2 as rpc

MEMBER = 2


@pytest.mark.parametrize(
    ("request_", "learners_answer"),
    [
        (rpc.RangeRequest(key=b"k"), NOT_FOR_LEARNERS),
        (rpc.PutRequest(key=b"k"), NO_CONNECTION),
        (rpc.AuthenticateRequest(name="ann"), NO_CONNECTION),
        (rpc.AuthUserAddRequest(name="ann"), NO_CONNECTION),
        (rpc.RangeRequest(key=b"k", serializable=True), "served"),
        (rpc.StatusRequest(), "served"),
    ],
)
@pytest.mark.parametrize("learners", [frozenset({MEMBER}), frozenset()], ids=["known", "before it knows of itself"])
def test_learner_serves_only_its_own_state_until_it_has_a_vote(request_, learners_answer, learners):
    def status():
        return Status(
            "follower", 1, 1, 1, 1, 1, False, configuration=configuration, has_vote=MEMBER in configuration.voters
        )

    def answer():
        return [admission.refusal_of(request_, OpenCall()) or "served"]

    configuration = Configuration(frozenset({1}), learners)
    admission = Admission(status, 1.0)
    assert answer() == [learners_answer]
    configuration = Configuration(frozenset({1, MEMBER}))
    assert answer() == ["served"], "at once, not only after the next tick"


class OpenCall:
    def __init__(self):
        self.request = SimpleNamespace(fields={})
        self.ended = []

    def add_callback(self, callback):
        return True

    def finish(self, code, details):
        self.ended.append((code, details))


def test_removed_member_ends_watches_and_serves_again_when_it_is_a_member_again():
    members, is_removed = {1, MEMBER}, False
    call = OpenCall()
    admission = Admission(
        lambda: Status(
            "follower", 1, 1, 1, 1, 1, False, configuration=Configuration(frozenset(members)), is_removed=is_removed
        ),
        0.5,
    )
    admission.stream(lambda _: None)(call)
    admission.tick()
    assert not call.ended
    members, is_removed = {1}, True
    admission.tick()
    assert call.ended == [(StatusCode.UNAVAILABLE, "etcdserver: server stopped")]
    with pytest.raises(Refusal, match="server stopped"):
        admission.stream(lambda _: None)(OpenCall())
    members, is_removed = {1, MEMBER}, False
    admission.tick()
    admission.stream(lambda _: None)(OpenCall())


def test_stream_that_requires_a_leader_outlives_a_pause_of_the_process_but_not_a_partition(monkeypatch):
    now, leader = 100.0, 1
    monkeypatch.setattr(time, "monotonic", lambda: now)
    members = Configuration(frozenset({1, MEMBER}))
    admission = Admission(lambda: Status("follower", 1, leader, 1, 1, 1, True, configuration=members), 0.5)
    call = OpenCall()
    call.request.fields[b"hasleader"] = b"true"
    admission.stream(lambda _: None)(call)
    for _ in range(10):  # the time without a leader counts from the latest pause
        now, leader = now + 100.0, 0
        admission.tick()
        assert not call.ended
        now, leader = now + 0.1, 1
        admission.tick()
    leader = 0
    for _ in range(16):
        now += 0.1
        admission.tick()
    assert call.ended[0] == (StatusCode.UNAVAILABLE, "etcdserver: no leader")


def test_leader_is_expected_only_after_the_start_and_in_a_new_term(monkeypatch):
    now, term, leader = 100.0, 3, 0
    monkeypatch.setattr(time, "monotonic", lambda: now)
    members = Configuration(frozenset({1, MEMBER}))

    def status():
        return Status("follower", term, leader, 1, 1, 1, False, configuration=members)

    def is_admitted_after(ticks):
        nonlocal now
        for _ in range(ticks):
            now += 0.1
            admission.tick()
        with suppress(Refusal):
            admission.stream(lambda _: None)(call)
            return True
        return False

    admission = Admission(status, 0.5, start_s=6.0)
    call = OpenCall()
    call.request.fields[b"hasleader"] = b"true"
    admission.stream(lambda _: None)(call)
    assert is_admitted_after(55)
    assert not call.ended
    assert not is_admitted_after(10)
    assert call.ended[0] == (StatusCode.UNAVAILABLE, "etcdserver: no leader")
    leader = 1
    assert is_admitted_after(1)
    leader = 0
    assert not is_admitted_after(0), "it is partitioned"
    term = 4
    assert is_admitted_after(4)
    assert not is_admitted_after(2)
