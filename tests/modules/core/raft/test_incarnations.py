"""A member that may have forgotten something helps to elect nobody, and the leader repairs it."""

import copy
from dataclasses import replace

import pytest

from raftkv.core.raft.configuration import Add
from raftkv.core.raft.log import Diverged
from raftkv.core.raft.messages import AppendEntries, AppendEntriesReply, RequestVote
from raftkv.core.raft.types import LOST_INCARNATION, NO_INCARNATION, Config, Entry, EntryKind, LogPosition
from raftkv.core.replica.inputs import Applied
from tests.support.lone_member import LoneMember
from tests.support.raft_cluster import Cluster

ORDER = {1: 0.0, 2: 0.5, 3: 1.0}


def incarnation(cluster, id):
    return cluster.members[id].storage.identity.incarnation


def all_vote(cluster):
    """Whether every member knows that each has its vote with the incarnation that it has now."""
    incarnations = {id: incarnation(cluster, id) for id in cluster.members}
    return all(
        m.raft.configuration.incarnations == incarnations and not m.raft.is_changing_configuration for m in up(cluster)
    )


def up(cluster):
    return [member for member in cluster.members.values() if member.is_up]


def running(size=3, **options):
    cluster = Cluster(size, has_incarnations=True, election_delay=ORDER, **options)
    assert cluster.run_until(lambda: all_vote(cluster))
    assert cluster.run_until_serving().id == 1
    return cluster


def written(cluster, command):
    response = cluster.write(cluster.run_until_serving().id, command)
    return cluster.run_until(lambda: isinstance(response.outcome, Applied), 5)


def wipe(cluster, id):
    cluster.crash(id)
    cluster.members[id].storage = cluster.new_disk(id)
    cluster.start(id)


def put_back(cluster, id, storage):
    cluster.crash(id)
    cluster.members[id].storage = storage
    cluster.start(id)


def nobody_leads(cluster):
    return not cluster.run_until(lambda: any(member.leads for member in up(cluster)), 10)


def said(cluster, text):
    return any(text in line for line in cluster.story)


# ---- a new cluster ---------------------------------------------------------------------------------------------------


def test_first_entry_names_the_incarnations_of_the_electors():
    cluster = Cluster(3, has_incarnations=True, election_delay=ORDER)
    cluster.crash(3)
    leader = cluster.run_until_serving()
    assert leader.raft.log.configurations.at(1).incarnations == {
        1: incarnation(cluster, 1),
        2: incarnation(cluster, 2),
        3: NO_INCARNATION,
    }


def test_founder_that_starts_late_gets_its_vote():
    cluster = Cluster(3, has_incarnations=True, election_delay=ORDER)
    cluster.crash(3)
    assert written(cluster, "SET k v")
    cluster.run(120)
    assert not cluster.members[1].replica.status().wiped
    cluster.start(3)
    assert cluster.run_until(lambda: all_vote(cluster), 1)
    cluster.crash(1)
    assert written(cluster, "SET k w")


def test_elector_without_entries_votes_for_the_leader_that_has_named_it():
    cluster = Cluster(2, has_incarnations=True, election_delay=ORDER)
    assert cluster.run_until(lambda: cluster.members[1].leads)
    cluster.crash(2)
    cluster.run(5)
    cluster.start(2)
    assert cluster.members[2].raft.log.last_index == 0
    assert written(cluster, "SET k v")


def test_empty_member_that_knows_of_the_cluster_founds_no_other():
    cluster = Cluster(3, has_incarnations=True, election_delay=ORDER)
    cluster.crash(1)
    storage = cluster.new_disk(2)
    storage.identity = replace(storage.identity, cluster_id=b"it has run")
    put_back(cluster, 2, storage)
    assert nobody_leads(cluster)


# ---- a lost disk -----------------------------------------------------------------------------------------------------


def test_wiped_member_elects_nobody_and_is_repaired_when_the_other_copy_returns():
    cluster = running()
    cluster.crash(3)
    assert written(cluster, "SET k acknowledged")
    cluster.crash(1)
    wipe(cluster, 2)
    cluster.start(3)
    assert nobody_leads(cluster)
    assert sum("waits for node 1: start it" in line for line in cluster.story) == 1
    assert cluster.members[3].replica.status().wiped == {2}

    cluster.start(1)
    assert cluster.run_until(lambda: all_vote(cluster))
    cluster.crash(1)
    cluster.run_until_serving()
    assert [member.machine.get(b"k") for member in up(cluster)] == [b"acknowledged"] * 2


def test_member_that_runs_is_not_waited_for():
    cluster = running(5)
    for id in (4, 5):
        cluster.crash(id)
    wipe(cluster, 1)
    assert nobody_leads(cluster)
    advice = {line.split("; ")[1] for line in cluster.story if "waits for node" in line}
    assert advice == {"waits for node 4 or node 5: start it"}


@pytest.mark.parametrize("compacts", [False, True])
def test_vote_is_vacant_until_the_new_incarnation_is_up_to_date(compacts):
    cluster = running(config=Config(max_append_bytes=1))
    assert all(written(cluster, f"SET k {number}") for number in range(20))
    if compacts:
        cluster.compact(1)
    leader = cluster.members[1]
    wipe(cluster, 2)
    assert cluster.run_until(lambda: leader.raft.configuration.incarnation_of(2) == LOST_INCARNATION)
    assert leader.replica.status().wiped == {2}
    vacated_at = leader.raft.log.last_index
    assert cluster.run_until(lambda: leader.raft.configuration.incarnation_of(2) != LOST_INCARNATION)
    assert cluster.members[2].storage.last_index() >= vacated_at
    assert cluster.run_until(lambda: all_vote(cluster))
    assert not leader.replica.status().wiped


def test_two_of_five_are_repaired_at_once():
    cluster = running(5)
    wipe(cluster, 4)
    wipe(cluster, 5)
    assert cluster.run_until(lambda: all_vote(cluster), 2)


def test_deposed_leader_forms_no_quorum_with_a_member_that_has_forgotten_its_successor():
    cluster = running(config=Config(lease_duration=0.0))
    cluster.pause(1)
    cluster.cut_between([1], [2, 3])
    assert cluster.run_until(lambda: cluster.serving() not in (None, cluster.members[1]))
    assert written(cluster, "SET k acknowledged")
    wipe(cluster, 2)
    cluster.heal()
    cluster.isolate(3)
    cluster.resume(1)
    response = cluster.write(1, "SET k other")
    cluster.run(10)
    assert not isinstance(response.outcome, Applied)


def test_acknowledgements_of_a_vacant_vote_commit_nothing_and_renew_no_lease():
    cluster = running(config=Config(max_append_bytes=1))
    assert all(written(cluster, f"SET k {number}") for number in range(20))
    leader = cluster.members[1]
    wipe(cluster, 2)
    assert cluster.run_until(lambda: cluster.members[2].storage.last_index() > 0)
    cluster.crash(3)
    cluster.change(1, Add(3, "another address"))  # the leader can't bind the vote until this is committed
    response = cluster.write(1, "SET k lost")
    assert cluster.run_until(lambda: not leader.leads, 2)
    assert cluster.members[2].storage.last_index() == leader.storage.last_index()
    assert not isinstance(response.outcome, Applied)


def test_new_incarnation_gets_no_entries_until_the_others_have_committed_the_vacancy():
    cluster = running()
    leader = cluster.members[1]
    wipe(cluster, 2)
    assert cluster.run_until(lambda: leader.raft.configuration.incarnation_of(2) == LOST_INCARNATION)
    cluster.isolate(3)
    cluster.crash(3)
    cluster.run(5)
    assert cluster.members[2].storage.last_index() == 0


def test_vote_stays_with_its_incarnation_while_the_others_are_too_few():
    cluster = running()
    original = cluster.members[2].storage
    cluster.crash(3)
    cluster.run(1)
    wipe(cluster, 2)
    cluster.run(5)
    put_back(cluster, 2, original)
    assert written(cluster, "SET k v")


def test_without_repair_the_vote_stays_with_the_old_incarnation():
    cluster = running(config=Config(repairs=False))
    original = cluster.members[2].storage
    wipe(cluster, 2)
    cluster.run(10)
    assert cluster.members[2].storage.last_index() == 0
    assert cluster.members[1].replica.status().wiped == {2}
    put_back(cluster, 2, original)
    cluster.run(1)
    assert not cluster.members[1].replica.status().wiped
    cluster.crash(3)
    assert written(cluster, "SET k v")


def test_member_whose_vote_is_vacant_does_not_stand():
    cluster = running()
    older = copy.deepcopy(cluster.members[2].storage)
    assert written(cluster, "SET k v")
    cluster.run(1)
    put_back(cluster, 2, older)
    assert cluster.run_until(lambda: cluster.members[2].raft.configuration.is_vacant(2))
    cluster.isolate(2)
    assert not cluster.run_until(lambda: cluster.members[2].replica.status().role != "follower", 5)


# ---- lost entries ----------------------------------------------------------------------------------------------------


def test_follower_with_less_than_it_had_acknowledged_is_repaired():
    cluster = running()
    older = copy.deepcopy(cluster.members[2].storage)
    assert written(cluster, "SET k v")
    cluster.run(1)
    put_back(cluster, 2, older)
    leader = cluster.members[1]
    assert cluster.run_until(lambda: leader.raft.configuration.incarnation_of(2) == LOST_INCARNATION, 1)
    assert said(cluster, "node 2 has lost entries")
    assert cluster.run_until(lambda: all_vote(cluster), 1)
    cluster.crash(3)
    assert written(cluster, "SET k w")


def test_late_rejection_is_not_taken_for_lost_entries():
    cluster = running()
    leader = cluster.members[1]
    round = leader.leader.rounds.current
    assert written(cluster, "SET k v")
    cluster.run(1)
    last = leader.raft.log.last_index
    rejection = AppendEntriesReply(
        2, 1, leader.raft.current_term, False, round, 0, last, 0, last, incarnation=incarnation(cluster, 2)
    )
    cluster.hand_in(1, rejection)
    assert not leader.replica.status().wiped


@pytest.mark.parametrize("compacts", [False, True])
def test_member_with_committed_entries_that_the_leader_lacks_stops_and_keeps_them(compacts):
    cluster = running()
    cluster.crash(3)
    older = copy.deepcopy(cluster.members[2].storage)
    assert written(cluster, "SET k only")
    assert written(cluster, "SET other key")
    cluster.crash(1)
    kept = copy.deepcopy(cluster.members[1].storage)
    put_back(cluster, 2, older)
    cluster.start(3)
    # The cluster's own checks would stop at the loss.
    before, cluster.committed = cluster.committed, cluster.committed[: older.commit_index]
    assert all(written(cluster, f"SET k {number}") for number in range(5))
    if compacts:
        cluster.compact(cluster.run_until_serving().id)
    others, cluster.committed = cluster.committed, before
    cluster.start(1)
    cluster.committed = others
    with pytest.raises(Diverged):
        cluster.run(5)
    last = kept.last_index()
    assert cluster.members[1].storage.entries(1, last, 1 << 20) == kept.entries(1, last, 1 << 20)


@pytest.mark.parametrize("committed", [1, 3])
def test_entry_of_a_second_leader_of_the_same_term_is_not_taken_for_the_stored_one(committed):
    lone = LoneMember([1, 2, 2, 2], committed=committed)
    other = Entry(3, 2, EntryKind.TEXT, b"SET k second")
    request = AppendEntries(2, 1, 2, LogPosition(2, 2), (other,), 2, 0, 1)
    if committed >= other.index:
        with pytest.raises(Diverged):
            lone.step(request)
    else:
        lone.step(request)
        assert lone.storage.entries(3, lone.storage.last_index(), 1 << 20) == [other]


# ---- logs of earlier versions, which name no incarnations ------------------------------------------------------------


def upgraded(**logs):
    logs = {int(name[1]): terms for name, terms in logs.items()}
    return Cluster(3, has_incarnations=True, election_delay=ORDER, logs=logs, term=1)


def test_leader_binds_the_votes_of_an_upgraded_cluster_without_making_any_vacant():
    cluster = upgraded(s1=[1, 1], s2=[1, 1], s3=[1])
    assert cluster.run_until(lambda: all_vote(cluster), 2)
    assert not said(cluster, "has no vote")


@pytest.mark.parametrize("log", [[1], []])
def test_unbound_member_that_returns_after_a_compaction_is_taken_for_wiped_only_if_it_is_empty(log):
    cluster = upgraded(s1=[1, 1], s2=[1, 1], s3=log)
    cluster.crash(3)
    assert written(cluster, "SET k v")
    cluster.compact(1)
    cluster.run(1)
    cluster.start(3)
    assert cluster.run_until(lambda: all_vote(cluster))
    assert said(cluster, "has come back without its disk") == (not log)


def test_empty_member_elects_nobody_in_an_upgraded_cluster():
    cluster = upgraded(s1=[1, 1], s3=[1])
    cluster.crash(1)
    assert nobody_leads(cluster)
    cluster.start(1)
    assert cluster.run_until(lambda: all_vote(cluster))
    assert said(cluster, "member 2 has no vote until it is up to date")


def test_vote_is_granted_only_by_the_incarnation_that_the_candidate_names():
    cluster = upgraded(s2=[1])
    for term, named in enumerate([b"another", incarnation(cluster, 2)], 5):
        cluster.hand_in(2, RequestVote(1, 2, term, LogPosition(1, 9), voter_incarnation=named))
        assert cluster.members[2].raft.voted_for == (named == incarnation(cluster, 2))
