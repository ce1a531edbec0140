"""Nobody can connect to a leader whose heartbeats arrive, and faults that must not be taken for that."""

from dataclasses import replace

import pytest

from raftkv.core.raft import reachability, stalls
from raftkv.core.raft.messages import AppendEntriesReply, TimeoutNow
from raftkv.core.raft.types import Config
from raftkv.core.replica.inputs import Applied
from tests.modules.core.raft.test_stalls import commits, has_entries, led_by_1


class Driver:
    """Opens the new connections that the members ask for. `blocked` has those that fail, as (caller, target)."""

    def __init__(self, size=3, config=None):
        self.cluster = led_by_1(size, config=config)
        self.ids = range(1, size + 1)
        self.blocked = set()
        self.only_errors = set()
        """The members that respond to every call with an error."""
        self.old = set()
        """The members of a release that opens no such connections."""
        self.delay = 0.0
        self.calls = []
        self._responses = []

    def block(self, *targets, callers=None):
        self.blocked |= {(caller, target) for caller in callers or self.ids for target in targets}

    def run(self, seconds, until=lambda: False):
        cluster = self.cluster
        for _ in range(seconds):
            for id, member in cluster.members.items():
                if member.is_up and id not in self.old:
                    cluster.run_round(member, [])
                    self._tick(id, member.raft)
            if cluster.run_until(until, 1.001):
                return True
        return False

    def _tick(self, id, raft):
        now = self.cluster.now
        for response in [each for each in self._responses if each[0] == id and each[2] <= now]:
            self._responses.remove(response)
            raft.responded_on_new_connection(response[1], response[1] not in self.only_errors)
        for peer in raft.connections_to_open():
            self.calls.append((id, peer))
            if (id, peer) not in self.blocked and self.cluster.members[peer].is_up:
                self._responses.append((id, peer, now + self.delay))

    def hands_over(self, within=18):
        return self.run(within, lambda: not self.cluster.members[1].leads)

    def reports(self):
        return [reachability.is_leader_unreachable(each.raft) for each in self.cluster.members.values() if each.is_up]

    def stays(self, seconds=40):
        return not self.hands_over(seconds) and self.cluster.max_term() == 1


# ---- the leader hands over -------------------------------------------------------------------------------------------


@pytest.mark.parametrize("size", [3, 4, 5])
def test_leader_hands_over_after_ten_seconds(size):
    driver = Driver(size)
    driver.block(1)
    assert driver.stays(10)
    pending = driver.cluster.write(1, "SET k v")
    assert driver.hands_over(within=8)
    assert isinstance(pending.outcome, Applied)
    assert driver.cluster.run_until_serving(within=0.1).id != 1
    assert not driver.run(40, lambda: any(driver.reports()))
    assert driver.cluster.max_term() == 2
    assert any("gives up the leadership" in line and "firewall" in line for line in driver.cluster.story)


def test_long_election_timeout_lengthens_the_wait():
    driver = Driver()
    for member in driver.cluster.members.values():
        member.raft.config = Config(election_timeout=2.0)
        member.raft.reset_election_timeout()
    driver.block(1)
    assert driver.stays(20)
    assert driver.hands_over(within=15)


def test_successor_is_one_that_a_quorum_can_connect_to():
    driver = Driver()
    driver.block(1, 2)
    assert driver.hands_over()
    assert driver.cluster.run_until_serving().id == 3


def test_successor_has_the_log():
    driver = Driver()
    driver.cluster.network = lambda message: () if has_entries(message) and message.recipient == 2 else (0.001,)
    assert commits(driver.cluster)
    driver.block(1)
    assert driver.hands_over()
    assert driver.cluster.run_until_serving().id == 3


@pytest.mark.parametrize("report", [{"backlog_ms": 5000}, {"has_resigned": True}, {"priority": -1}])
def test_best_successor_is_chosen(report):
    driver = Driver()
    hand_in = driver.cluster.hand_in
    driver.cluster.hand_in = lambda id, item: hand_in(
        id, replace(item, **report) if isinstance(item, AppendEntriesReply) and item.sender == 2 else item
    )
    driver.block(1)
    assert driver.hands_over()
    assert driver.cluster.run_until_serving().id == 3


def test_former_leader_stands_back():
    driver = Driver(config=Config(priority=1))
    driver.block(1)
    assert driver.hands_over()
    cluster = driver.cluster
    assert not driver.run(70, lambda: cluster.members[1].leads)
    cluster.crash(cluster.run_until_serving().id)
    assert cluster.run_until_serving(within=2).id != 1
    assert stalls.earlier_stalls(cluster.members[1].raft) == 0


def test_transfers_that_fail_back_off_and_are_forgotten_when_the_fault_ends():
    driver = Driver()
    cluster = driver.cluster
    cluster.network = lambda message: () if isinstance(message, TimeoutNow) else (0.001,)
    driver.block(1)
    assert driver.stays(80)
    assert sum("hands leadership" in line for line in cluster.story) == 3
    assert all(driver.reports())
    driver.blocked.clear()
    driver.run(5)
    cluster.isolate(1)
    assert driver.hands_over()
    assert cluster.members[1].raft.stall_resignation.until < cluster.now


# ---- no other member can do better -----------------------------------------------------------------------------------


@pytest.mark.parametrize(("size", "down"), [(2, []), (3, [3]), (5, [4, 5])])
def test_leader_stays_and_reports_if_the_others_are_no_quorum(size, down):
    driver = Driver(size)
    for id in down:
        driver.cluster.crash(id)
    driver.block(1)
    assert driver.stays(25)
    assert all(driver.reports())
    assert sum("no other member can take over" in line for line in driver.cluster.story) == size - len(down)
    assert not any(stalls.known_stall(driver.cluster.members[id].raft) for id in (1, 2))
    driver.blocked.clear()
    assert driver.stays(5)
    assert not any(driver.reports())


@pytest.mark.parametrize("seconds", range(20, 25))
def test_fault_at_all_members_changes_no_leader_even_if_it_ends_last_at_the_leader(seconds):
    driver = Driver()
    driver.block(1, 2, 3)
    assert driver.stays(seconds)
    assert all(driver.reports())
    driver.blocked = {(2, 1), (3, 1)}
    assert driver.stays(3)
    driver.blocked.clear()
    assert driver.stays(10)
    assert not any(driver.reports())


def test_fault_that_spreads_from_the_leader_to_all_members_changes_no_leader():
    driver = Driver()
    driver.block(1)
    assert driver.stays(11)
    driver.block(2, 3)
    assert driver.stays()


def test_member_that_responds_with_errors_is_no_successor():
    driver = Driver()
    driver.only_errors = {2, 3}
    driver.block(1)
    assert driver.stays()


# ---- no evidence -----------------------------------------------------------------------------------------------------


def test_healthy_follower_calls_only_its_leader_and_only_every_five_seconds():
    driver = Driver()
    assert driver.stays(31)
    assert set(driver.calls) == {(2, 1), (3, 1)}
    assert 5 <= driver.calls.count((2, 1)) <= 6


@pytest.mark.parametrize(("size", "callers"), [(3, [2]), (4, [2, 3]), (5, [2, 3])])
def test_fault_without_a_majority_is_only_logged(size, callers):
    driver = Driver(size)
    driver.block(1, callers=callers)
    assert driver.stays()
    assert not any(driver.reports())
    assert sum("cannot open new connections" in line for line in driver.cluster.story) == len(callers)


def test_short_restart_of_the_follower_that_can_connect_raises_no_report():
    driver = Driver()
    driver.block(1, callers=[2])
    driver.run(20)
    driver.cluster.crash(3)
    assert not driver.run(5, lambda: any(driver.reports()))


def test_older_follower_gives_no_evidence():
    driver = Driver()
    driver.old = {3}
    driver.block(1)
    assert driver.stays()
    assert not any(driver.reports())


def test_faults_of_less_than_ten_seconds_do_not_add_up():
    driver = Driver()
    for _ in range(8):
        driver.block(1)
        assert driver.stays(8)
        driver.blocked.clear()
        assert driver.stays(3)


def test_error_of_the_leader_is_a_response():
    driver = Driver()
    driver.only_errors = {1}
    assert driver.stays()
    assert not any(driver.reports())


def test_late_responses_count():
    driver = Driver()
    driver.delay = 8.0
    assert driver.stays()
    assert not any("cannot open" in line for line in driver.cluster.story)


def test_time_without_attempts_does_not_count():
    driver = Driver()
    driver.block(1)
    assert driver.run(10, lambda: len(driver.calls) >= 2)
    driver.cluster.run(30)
    assert driver.stays(3)
    assert not any("cannot open" in line for line in driver.cluster.story)
