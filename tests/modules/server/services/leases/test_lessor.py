"""Leases end after their full time and not before, also when the leader changes."""

from dataclasses import replace
from types import SimpleNamespace

import pytest

from raftkv.common.protocol.requests import RequestKind, request_operation
from raftkv.core.raft.types import EntryKind
from raftkv.core.replica.inputs import Applied, LocalQuery, NotLeader, Query, Served, Write
from raftkv.core.state.etcd.leases import LeaseRecord
from raftkv.server.services import failures
from raftkv.server.services.admission.lease_limit import LeaseLimit
from raftkv.server.services.auth.callers import Callers
from raftkv.server.services.kv.service import KV
from raftkv.server.services.leases import lessor
from raftkv.server.services.leases.service import NEEDS_LOGIN, LeaseService
from raftkv.server.services.requests.proposer import Proposer
from raftkv.server.services.steps import run_steps
from raftkv.tools.shell.commands.options import lease_id
from raftkv.wire.etcd import rpc_pb2 as rpc
from raftkv.wire.raft_pb2 import RenewLeasesRequest
from tests.modules.server.services.requests.test_forwarding import Leader
from tests.support.fake_host import UNCHECKED
from tests.support.request_machine import Machine

TTL = 10
LEASE = 7
HOUR = 3600


def grant(id=LEASE, ttl=TTL):
    return request_operation(RequestKind.LEASE_GRANT, rpc.LeaseGrantRequest(ID=id, TTL=ttl))


def revoke(id=LEASE):
    return request_operation(RequestKind.LEASE_REVOKE, rpc.LeaseRevokeRequest(ID=id))


class Member:
    """A leader with one lease. Its inputs wait until they are worked on."""

    member_id = cluster_id = term = 1
    revision = log_time_ms = handshakes = 0
    etcd_api_enabled = is_leader = True

    def __init__(self):
        self.now = 100.0
        self.machine = self.state = Machine()
        self._view = Machine()  # compiled code accepts only a real one
        self.grant()
        self.asked_leader = []
        self.unapplied = []
        """The operations of the entries that are in the log, but not applied."""
        self.inputs = []
        self.batches = 0
        """The number of applied entries with revocations."""
        self.proposer = proposer = Proposer(self, self, 60.0)
        self.leases = LeaseService(
            proposer,
            KV(proposer, None, None, 100),
            Callers(self.machine, str),
            self,
            self._read,
            LeaseLimit(self),
            1.0,
            lambda: self.handshakes,
        )
        self.lessor = self.leases.lessor
        self.lessor.check()

    def _read(self, read):
        view = self._view
        view.applied_term, view.leases, view.alarms = self.term, self.machine.leases, self.machine.alarms
        view.time_ms = self.machine.time_ms
        return read(view)

    def grant(self, id=LEASE, ttl=TTL):
        self.machine.run(grant(id, ttl))

    def status(self):
        last = self.machine.applied_index + len(self.unapplied)
        return SimpleNamespace(last_log_index=last, log_time_ms=self.log_time_ms, term=self.term, serving=True)

    def confirm(self, confirmed):
        return False

    def enqueue(self, item):
        self.inputs.append(item)

    def is_batching(self):
        return False

    def flush(self): ...

    def write(self, operation, done, auth_revision, call):
        raise AssertionError("a revocation is never left to another leader")

    def keep_alive(self, lease, done, is_anonymous=False):
        self.asked_leader.append(lease)

    time_to_live = keep_alive

    def work(self, commits=True):
        while self.inputs and (commits or not isinstance(self.inputs[0], Write)):
            item = self.inputs.pop(0)
            if isinstance(item, LocalQuery):
                if item.index > self.machine.applied_index:
                    self.apply_log()
                item.caller.respond(Served(item.read(self.machine)))
            elif not self.is_leader or (isinstance(item, Write) and not item.caller.is_waiting()):
                item.caller.respond(NotLeader(2))
            elif isinstance(item, Query):
                item.caller.respond(Served(item.read(self.machine)))
            else:
                self.apply_log()
                self.batches += item.proposal.kind is EntryKind.BATCH
                results = self.machine.enter(item.proposal.kind, item.proposal.payload, self.log_time_ms)
                item.caller.respond(Applied(results))

    def apply_log(self):
        while self.unapplied:
            self.machine.run(self.unapplied.pop(0))

    def pass_time(self, seconds):
        """With a check every half second, and one at the end."""
        for step in [0.5] * int(seconds // 0.5) + [seconds % 0.5]:
            self.now += step
            self.log_time_ms += round(step * 1000)
            self.lessor.check()
            self.work()

    def become_overdue(self):
        """The next check finds that the leases have expired."""
        self.pass_time(TTL - 0.25)
        self.now += 0.5

    def change_leader(self, clock_jump=0.0):
        """Go on as another leader, which knows only the log."""
        self.term += 1
        self.now += clock_jump
        self.log_time_ms = self.machine.time_ms
        self.pass_time(0)

    def renew(self):
        outcomes = []
        run_steps(self.leases.renew(LEASE), outcomes.append)
        self.work()
        return outcomes

    @property
    def has_lease(self):
        return LEASE in self.machine.leases


@pytest.fixture
def member(monkeypatch):
    member = Member()
    monkeypatch.setattr(lessor, "clock", SimpleNamespace(now=lambda: member.now))
    member.term = 2
    member.lessor.check()
    return member


@pytest.fixture
def recording(member):
    member.pass_time(0)
    return member


def assert_ends_after(member, seconds):
    member.pass_time(seconds - 0.1)
    assert member.has_lease
    member.pass_time(0.2)
    assert not member.has_lease


def find_overdue(member):
    """A check has found that the lease has expired, but it is not revoked yet."""
    member.become_overdue()
    member.lessor.check()
    member.inputs.clear()


def test_lease_ends_after_its_time(member):
    assert_ends_after(member, TTL)


@pytest.mark.parametrize("is_checked_first", [False, True])
def test_renewal_that_has_waited_for_a_stalled_leader_counts(recording, is_checked_first):
    recording.now += 2 * TTL
    if is_checked_first:
        recording.pass_time(0)
        recording.pass_time(0.9)
    assert recording.renew() == [TTL]
    assert_ends_after(recording, TTL)


@pytest.mark.parametrize(("stall", "rest"), [(3, TTL - 3), (2 * TTL, 1.0)])
def test_stall_prolongs_only_a_lease_that_is_due(recording, stall, rest):
    recording.now += stall
    recording.pass_time(0)
    assert_ends_after(recording, rest)


def test_lease_ends_although_one_stall_follows_the_other(recording):
    for _ in range(TTL // 2 + 1):
        assert recording.has_lease
        recording.now += 2
        recording.lessor.check()
        recording.work()
    assert not recording.has_lease


@pytest.mark.parametrize("clock_jump", [0, 3600, -50], ids=["at once", "after an outage", "with an earlier clock"])
def test_new_leaders_go_on_with_the_time_that_is_left(recording, clock_jump):
    for _ in range(3):
        recording.pass_time(2)
        recording.change_leader(clock_jump)
    assert_ends_after(recording, TTL - 6)


def test_new_leader_knows_the_last_renewal(recording):
    recording.pass_time(TTL - 1)
    assert recording.renew() == [TTL]
    recording.pass_time(3)
    recording.change_leader()
    assert_ends_after(recording, TTL - 3)


def test_new_leader_leaves_the_holder_time_to_find_it(recording):
    recording.pass_time(TTL - 0.1)
    recording.change_leader()
    assert_ends_after(recording, 1.0)


def test_new_leader_tells_the_time_that_is_left_before_its_first_check(recording):
    recording.pass_time(3.5)
    recording.term += 1
    outcomes = []
    run_steps(recording.leases.remaining(LEASE), outcomes.append)
    recording.work()
    assert outcomes == [TTL - 4]


def test_renewals_share_an_entry_and_are_acknowledged_once_it_is_committed(recording):
    outcomes, before = [], recording.machine.applied_index
    for _ in range(3):
        run_steps(recording.leases.renew(LEASE), outcomes.append)
    recording.work(commits=False)
    assert outcomes == []
    recording.work()
    assert (outcomes, recording.machine.applied_index) == ([TTL] * 3, before + 1)


def renew_many(member, ids):
    outcomes, caller = [], Callers(member.machine, str).this_member()
    member.leases.renew_many(RenewLeasesRequest(ids=ids), caller, outcomes.append)
    return outcomes


def test_one_request_renews_many_leases_once_it_is_committed(recording):
    recording.pass_time(TTL - 1)
    outcomes = renew_many(recording, [LEASE + 1, LEASE, 0, LEASE])
    recording.work(commits=False)
    assert outcomes == []
    recording.work()
    assert [each.ttls for each in outcomes] == [[0, TTL, 0, TTL]]
    recording.pass_time(3)
    recording.change_leader()
    assert_ends_after(recording, TTL - 3)


def test_request_with_too_many_leases_is_refused(recording):
    [refusal] = renew_many(recording, range(501))
    assert "at most 500 leases" in refusal.details


def test_time_of_a_renewed_lease_counts_from_the_commit(recording):
    run_steps(recording.leases.renew(LEASE))
    recording.work(commits=False)
    recording.now += 3
    recording.work()
    assert_ends_after(recording, TTL)


@pytest.mark.parametrize("may_forward", [True, False])
def test_renewal_that_is_not_committed_is_left_to_the_next_leader(recording, may_forward):
    outcomes = []
    run_steps(recording.leases.renew(LEASE, may_forward=may_forward), outcomes.append)
    recording.work(commits=False)
    recording.is_leader = False
    recording.work()
    kinds = [outcome.kind for outcome in outcomes]
    assert (kinds, recording.asked_leader) == (([], [LEASE]) if may_forward else ([failures.LEADER_CHANGED], []))


def test_cluster_without_leases_writes_nothing(recording):
    recording.machine.run(revoke())
    before = recording.machine.applied_index
    recording.pass_time(60)
    assert recording.machine.applied_index == before


def replace_lease(member, ttl):
    member.machine.run(revoke())
    member.grant(ttl=ttl)
    member.pass_time(0)


def entries_within(member, seconds, renewal_interval=None):
    before = member.machine.applied_index
    for _ in range(int(seconds / (renewal_interval or seconds))):
        member.pass_time(renewal_interval or seconds)
        if renewal_interval:
            assert member.renew() != [0]
    return member.machine.applied_index - before


@pytest.mark.parametrize("renewal_interval", [None, 2400], ids=["never renewed", "renewed"])
def test_lease_that_expires_in_hours_costs_an_entry_a_minute(recording, renewal_interval):
    replace_lease(recording, 2 * HOUR if renewal_interval else 5 * HOUR)
    recording.pass_time(120)
    assert 4 * 60 - 1 <= entries_within(recording, 4 * HOUR, renewal_interval) <= 4 * 60 + 6


def test_renewals_count_as_records_of_the_time(recording):
    recording.pass_time(3)
    recording.renew()
    assert entries_within(recording, 60, renewal_interval=3) <= 60 + 20
    assert entries_within(recording, 60, renewal_interval=0.5) == 120


def test_short_lease_beside_a_long_one_causes_frequent_entries_only_while_it_exists(recording):
    replace_lease(recording, 5 * HOUR)
    recording.pass_time(120)
    recording.grant(LEASE + 1, ttl=60)
    assert entries_within(recording, 30) >= 5
    recording.machine.run(revoke(LEASE + 1))
    assert entries_within(recording, 30) == 0


@pytest.mark.parametrize("ttl", [TTL, 300, HOUR])
@pytest.mark.parametrize("share", [0.13, 0.5, 0.77, 0.95])
def test_change_of_leader_prolongs_a_lease_by_about_a_tenth_of_its_rest_and_at_most_a_minute(recording, ttl, share):
    replace_lease(recording, ttl)
    recording.pass_time(share * ttl)
    recording.change_leader()
    rest = (1 - share) * ttl
    recording.pass_time(rest - 0.01)
    assert recording.has_lease
    recording.pass_time(min(max(rest / 9, 1), 60) + 0.1)
    assert not recording.has_lease


@pytest.mark.parametrize("term_s", [1.5, 7.5, 31.5, 59])
def test_frequent_changes_of_leader_at_most_double_the_time_of_a_lease(recording, term_s):
    replace_lease(recording, HOUR)
    began = recording.now
    while recording.has_lease and recording.now <= began + 2 * HOUR:
        recording.pass_time(term_s)
        recording.change_leader()
    assert HOUR <= recording.now - began <= 2 * HOUR


def test_leader_refuses_an_anonymous_caller_of_a_follower_that_has_not_enabled_authentication_yet(member):
    member.pass_time(TTL - 1)
    member.machine.auth = replace(member.machine.auth, enabled=True)
    outcomes = []
    run_steps(member.leases.renew(LEASE, is_anonymous=True), outcomes.append)
    member.leases.keep_alive(rpc.LeaseKeepAliveRequest(ID=LEASE), UNCHECKED, outcomes.append)
    run_steps(member.leases.remaining(LEASE), outcomes.append)
    member.work()
    assert outcomes == [NEEDS_LOGIN, failures.AUTH_ENABLED, 1]


def test_follower_tells_the_leader_that_it_has_not_checked_its_caller(member):
    leader = Leader()
    member.is_leader, member.keep_alive = False, leader.link.keep_alive
    member.leases.keep_alive(rpc.LeaseKeepAliveRequest(ID=LEASE), UNCHECKED, lambda _: None)
    assert [(request.keep_alive, request.is_anonymous) for request in leader.requests] == [(LEASE, True)]


def test_one_check_ends_thousands_of_leases_in_small_entries(member):
    for id in range(1000, 5000):
        member.grant(id)
    member.pass_time(0)
    member.pass_time(TTL + 1.1)
    assert not member.machine.leases
    assert member.batches == 3


def test_lease_of_a_lock_does_not_wait_behind_those_of_keys_with_a_time_to_live(member):
    member.machine.run(revoke())
    member.machine.leases.update({id: LeaseRecord(TTL, ends_with_keys=True) for id in range(1000, 5000)})
    member.grant()
    member.pass_time(0)
    member.become_overdue()
    member.lessor.check()
    member.inputs = [item for item in member.inputs if not isinstance(item, Write)]  # without the entry for the time
    member.work(commits=False)
    member.machine.enter(EntryKind.BATCH, member.inputs[0].proposal.payload)
    assert member.machine.leases
    assert not member.has_lease


def test_expired_lease_is_revoked_after_the_alarm_that_refuses_it(member):
    alarm = rpc.AlarmRequest(action=rpc.AlarmRequest.ACTIVATE, alarm=rpc.CORRUPT)
    member.machine.run(request_operation(RequestKind.ALARM, alarm))
    member.pass_time(TTL + 1.1)
    assert member.batches == 0, "a revocation that fails would be repeated, and fill the log"
    alarm.action = rpc.AlarmRequest.DEACTIVATE
    member.machine.run(request_operation(RequestKind.ALARM, alarm))
    member.pass_time(0.0)
    assert not member.has_lease


def test_lease_that_is_kept_alive_has_its_full_time_again(member):
    member.pass_time(TTL - 0.1)
    assert member.renew() == [TTL]
    member.pass_time(TTL - 0.1)
    assert member.has_lease
    member.pass_time(0.2)
    assert not member.has_lease


@pytest.mark.parametrize("is_renewed", [False, True])
def test_lease_that_is_granted_again_under_its_id_has_its_full_time(member, is_renewed):
    member.pass_time(TTL + 1.1)
    assert not member.has_lease
    member.grant()
    if is_renewed:
        assert member.renew() == [TTL]
    member.pass_time(TTL - 0.1)
    assert member.has_lease


def test_lease_that_is_granted_again_after_the_lessor_has_found_the_old_one_lives_on(member):
    member.become_overdue()
    member.lessor.check()
    member.machine.run(revoke())
    member.grant()
    member.work()
    assert member.has_lease


def test_lease_that_the_log_grants_again_lives_on(member):
    """When the lessor finds the old lease, the log already has the entries that end it and grant the new one."""
    member.become_overdue()
    member.unapplied = [revoke(), grant()]
    member.pass_time(0)
    assert member.has_lease


def test_former_leader_ends_no_lease(member):
    """It was paused, and another one leads now."""
    member.become_overdue()
    member.lessor.check()
    member.is_leader = False
    member.work()
    assert member.has_lease
    member.is_leader, member.term = True, 4
    member.lessor.check()
    member.work()
    assert member.has_lease


def test_lease_is_not_ended_if_leadership_was_lost_after_the_check(member):
    member.become_overdue()
    member.lessor.check()
    member.term = 4
    member.work()
    assert member.has_lease


def test_overdue_lease_cannot_be_kept_alive(member):
    """Its end may be on its way already, and nobody may be told that it lives on."""
    find_overdue(member)
    assert member.renew() == [0]
    assert not member.has_lease
    assert member.renew() == [0]


def test_keep_alive_before_the_first_check_of_a_term_does_not_end_the_lease(member):
    find_overdue(member)
    member.term = 4
    assert member.renew() == [TTL]
    assert_ends_after(member, TTL)


def test_first_check_of_a_term_respects_a_renewal_that_is_not_applied_yet(recording):
    recording.pass_time(TTL - 1)
    recording.term += 1
    run_steps(recording.leases.renew(LEASE))
    recording.work(commits=False)
    recording.lessor.check()
    recording.now += 2
    recording.work()
    assert_ends_after(recording, TTL)


def test_member_that_has_lost_its_leadership_has_the_leader_keep_the_lease_alive(member):
    outcomes = []
    run_steps(member.leases.renew(LEASE), outcomes.append)
    member.is_leader = False
    member.work()
    assert (outcomes, member.asked_leader) == ([], [LEASE])


def test_follower_does_not_ask_the_leader_for_a_lease_without_an_id(member):
    """The leader would refuse the empty request. Then the follower connects again, and all its calls have to wait."""
    member.is_leader = False
    outcomes = []
    run_steps(member.leases.renew(0), outcomes.append)
    run_steps(member.leases.remaining(0), outcomes.append)
    assert (outcomes, member.asked_leader) == ([0, -1], [])


def test_overdue_lease_whose_end_could_not_be_proposed_is_in_doubt(member):
    find_overdue(member)
    outcomes = []
    run_steps(member.leases.renew(LEASE), outcomes.append)
    member.inputs[0].caller.respond(Served(member.machine.leases[LEASE]))
    member.inputs.pop(0)
    member.is_leader = False
    member.work()
    assert [outcome.kind for outcome in outcomes] == [failures.LEADER_CHANGED]


def test_new_id_has_too_many_digits_for_a_hexadecimal_one(member, monkeypatch):
    """Or a command that gets it in decimal would read it as the hexadecimal id of another lease."""
    monkeypatch.setattr(member.leases._random, "randrange", lambda low, high: low)
    member.leases.grant(rpc.LeaseGrantRequest(TTL=TTL), UNCHECKED, lambda outcome: None)
    member.work()
    (id,) = member.machine.leases.keys() - {LEASE}
    assert lease_id(str(id)) == id


def test_holder_that_waits_behind_many_handshakes_at_a_new_leader_keeps_its_lease(recording):
    recording.handshakes = 100
    recording.change_leader()
    recording.pass_time(2 * TTL)
    recording.now += 3  # the load stalls the checks too
    recording.pass_time(0)
    recording.handshakes = 0
    recording.pass_time(4)
    recording.renew()
    recording.pass_time(TTL - 1)
    assert recording.has_lease


@pytest.mark.parametrize(("handshakes", "lasting", "ends_at"), [(7, 99, TTL), (8, 2, TTL), (8, 20, 25), (8, 99, 60)])
def test_handshakes_delay_the_end_of_a_lease_only_for_a_limited_time(recording, handshakes, lasting, ends_at):
    recording.change_leader()
    for second in range(ends_at + 1):
        assert recording.has_lease or second == ends_at
        recording.handshakes = handshakes if second < lasting else 0
        recording.pass_time(1)
    assert not recording.has_lease
