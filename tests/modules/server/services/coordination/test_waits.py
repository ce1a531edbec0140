"""Clients that wait at the leader for a lock or a job."""

from types import SimpleNamespace

import pytest

from raftkv.common.protocol.operations import TRY_NOW, Code
from raftkv.common.protocol.queue_keys import join_names
from raftkv.server.services.coordination import waits
from tests.support.workers import NAME, Workplace


class Leader:
    def __init__(self):
        self.machine, self.now, self._woken = Workplace(), 0.0, {}
        self.host = SimpleNamespace(term=1, is_leader=True)
        self.waits = waits.Waits(self)

    def run_locked(self, work):
        work(self.machine)

    def wait(self, who, lease=0, is_shared=False, name=NAME):
        waiter = waits.Waiter(name, lease, is_shared, lambda revision: self._woken.update({who: revision}))
        assert self.waits.ask(self.machine, waiter) == 0
        self.waits.add(self.machine, waiter)
        return waiter

    def woken(self, after=0.0):
        """Who was woken since the last call, and with what."""
        self.now += after
        self.waits.follow(self.machine)
        self.waits.tick()
        woken, self._woken = self._woken, {}
        return woken


@pytest.fixture
def leader(monkeypatch):
    leader = Leader()
    monkeypatch.setattr(waits, "time", SimpleNamespace(monotonic=lambda: leader.now))
    return leader


def test_release_wakes_only_the_next_waiter_which_then_holds_the_lock(leader):
    revisions = {lease: leader.machine.do(Code.LOCK, lease=lease, waits=1).value for lease in (1, 2, 3, 4)}
    for lease in (2, 3, 4):
        leader.wait(lease, lease)
    leader.machine.do(Code.UNLOCK, lease=1, revision=revisions[1])
    assert leader.woken() == {2: revisions[2]}
    leader.machine.revoke(3)
    assert leader.woken() == {3: TRY_NOW}
    leader.machine.revoke(2)
    assert leader.woken() == {4: revisions[4]}


def test_waiter_for_a_permit_is_admitted_by_a_release_and_asks_again_after_a_death(leader):
    first, *_ = [leader.machine.do(Code.LOCK_SHARED, b" 1", lease=lease, waits=1) for lease in (1, 2, 3, 4)]
    for lease in (2, 3, 4):
        leader.wait(lease, lease, is_shared=True)
    leader.machine.do(Code.UNLOCK_SHARED, lease=1, revision=first.value)
    assert leader.woken() == {2: leader.machine.revision + 1}
    leader.machine.revoke(2)
    assert leader.woken() == {3: TRY_NOW}


def test_workers_get_jobs_in_turn_and_a_newcomer_does_not_pass_them(leader):
    _, gone, *_ = [leader.wait(who) for who in "abcd"]
    leader.waits.remove(gone)
    leader.machine.put_jobs(b"1", b"2")
    assert leader.woken() == {"a": TRY_NOW, "c": TRY_NOW}
    leader.wait("e")
    leader.machine.take(1)
    leader.machine.take(2)
    assert leader.woken(after=9) == {}
    leader.machine.revoke(1)
    assert leader.woken() == {"d": TRY_NOW}


def test_worker_of_several_queues_is_woken_for_one_job_and_leaves_them_all(leader):
    for who in "abc":
        leader.wait(who, name=join_names([b"other", NAME, NAME]))
    leader.machine.put_jobs(b"1")
    assert leader.woken() == {"a": TRY_NOW}
    leader.machine.do(Code.PUT_JOB, tail=b"1", name=b"other")
    assert leader.woken() == {"b": TRY_NOW}
    leader.host.is_leader = False
    assert leader.woken() == {"c": 0}


def test_offer_that_nobody_accepts_goes_to_twice_as_many_workers(leader):
    for who in range(20):
        leader.wait(who)
    leader.machine.put_jobs(b"1")
    assert [[*leader.woken(after)] for after in (0, 0.01, 1, 1)] == [[0], [], [1, 2], [3, 4, 5, 6]]
    leader.machine.take(1)
    assert leader.woken(after=9) == {}


@pytest.mark.parametrize("change", [{"is_leader": False}, {"term": 2}])
def test_all_waits_end_with_the_leadership(leader, change):
    for lease in (1, 2):
        leader.machine.do(Code.LOCK, lease=lease, waits=1)
    leader.wait("lock", 2)
    leader.wait("job")
    vars(leader.host).update(change)
    assert leader.woken() == {"lock": 0, "job": 0}
