"""A short form of scripts/explore.py, and the proof that it finds the faults of earlier versions."""

from copy import deepcopy

import pytest

from raftkv.common.protocol.cluster_ids import with_origin
from tests.harness.explorer import checks
from tests.harness.explorer.cli import main
from tests.harness.explorer.former_rules import FORMER_RULES
from tests.harness.explorer.search import BEGINNINGS, PROGRAMS, Found, Setting, explore, quietly, wander
from tests.harness.explorer.site import Site
from tests.support.compiled import plain_only
from tests.support.long_tests import quick_test, slow_test, slow_variants

pytestmark = plain_only


@pytest.fixture(autouse=True)
def _quiet():
    with quietly():
        yield


def play(program, moves, size=3):
    return Setting(program, size).play(["start a b c", *filter(None, moves.split(", "))])


def leading(site):
    return "".join(leader.machine.name for leader in site.leaders)


@slow_test
@pytest.mark.parametrize("beginning", BEGINNINGS)
@pytest.mark.parametrize("program", PROGRAMS)
def test_no_short_list_of_moves_violates_a_check(program, beginning):
    depth = 2 if beginning in ("new", "running") or (program, beginning) == ("etcd", "forced") else 1
    assert explore(program, beginning, 1 if program.endswith("-tls") else depth) > 5


@slow_test
def test_random_moves_on_up_to_seven_machines_violate_no_check():
    for seed in range(30):
        wander(seed)


@slow_test
@pytest.mark.parametrize("name", FORMER_RULES)
def test_fault_of_a_former_rule_is_found_and_is_gone(name):
    rule = FORMER_RULES[name]
    with rule.put_back(), pytest.raises(Found) as found:
        explore(*rule.search, rule.verbs, checks.recover if rule.check == 3 else lambda site: None)
    assert found.value.violation.startswith(f"{rule.check}: ")
    program, beginning, _ = rule.search
    Setting(program, BEGINNINGS[beginning][0]).play(found.value.moves, recovers=True)


def test_violation_is_printed_with_a_shortest_list_of_moves_that_replays_it(capsys):
    options = ["--program", "etcd", "--former-rule", "new-cluster-always-begins"]
    assert main([*options, "--begin", "running"]) == 1
    assert capsys.readouterr().out.endswith("--replay 'start a b c, force a'\n")
    assert main([*options, "--replay", "start a b c, force a"]) == 1
    assert "acknowledge writes" in capsys.readouterr().out


@quick_test
@pytest.mark.parametrize("program", PROGRAMS)
def test_old_members_give_way_to_a_forced_one_and_stay_stopped_without_it(program):
    site = play(program, "stop a b c, force a, start b c, stop a, start b c")
    assert not site.running
    assert all("delete" in line for name in "bc" for line in site[name].log)


@pytest.mark.parametrize("program", PROGRAMS)
def test_two_members_that_were_forced_apart_both_go_on_and_report_it(program):
    site = play(program, "stop a b c, cut a, force a, force b, heal")
    assert leading(site) == "ab"
    assert all("the older one is not known" in leader.cluster.errors[0] for leader in site.leaders)


@pytest.mark.parametrize("program", PROGRAMS)
def test_members_that_have_served_beside_a_restored_one_do_not_give_way_after_a_restart(program):
    site = play(program, "cut c, restore-alone c, heal, stop a, stop b, start a b")
    assert leading(site) in ("ac", "bc")
    assert all(f"{site['a'].cluster.hex()[:8]} is the older one" in each.cluster.errors[0] for each in site.running)


def test_forced_member_that_has_served_starts_again_beside_the_old_cluster():
    assert "a" in leading(play("node", "cut a, force a, stop a, heal, start a"))


def test_member_that_was_down_while_two_clusters_met_learns_of_it_from_its_peers():
    grow = "add d, start d, add e, start e"
    site = play("node", f"{grow}, stop e, cut c, restore-alone c, heal, stop d, start e", size=5)
    assert site["e"].process.raft.leader_id


@pytest.mark.parametrize("program", PROGRAMS)
def test_old_members_that_boot_before_their_network_give_way_before_they_elect(program):
    site = play(program, "stop a b c, force a, cut a b, cut a c, cut b c, start b c, heal")
    assert [each.machine.name for each in site.running] == ["a"]


@pytest.mark.parametrize("program", PROGRAMS)
def test_members_of_an_earlier_restore_give_way_to_a_later_one_whose_clock_was_behind(program):
    site = play(program, "stop a b c, restore a, restore b, restore c, stop a b c, restore-alone a, start b c")
    assert [each.machine.name for each in site.running] == ["a"]


@pytest.mark.parametrize("program", PROGRAMS)
def test_restored_member_remembers_that_it_has_found_its_cluster_serving(program):
    assert not play(program, "restore-alone c, stop a b, start c").running


def test_force_flag_that_was_refused_does_not_count_at_the_next_start():
    site = play("etcd", "force c, cut c, start c, heal")
    assert len({each.cluster for each in site.machines}) == 1
    assert site["c"].process.raft.leader_id


def test_member_is_not_forced_beside_one_that_has_been():
    site = play("etcd", "stop a b c, force a, force b")
    assert leading(site) == "a"
    assert site["b"].cluster != site["a"].cluster


def test_flag_that_was_left_in_under_version_1_0_0_hides_no_write_after_a_power_cut(monkeypatch):
    with monkeypatch.context() as earlier:
        earlier.setattr(Site, "new_cluster_id", lambda site, former: with_origin(site.rng.randbytes(16), former))
        site = play("etcd", "wipe b, wipe c, force a, add b, start b, add c, start c, stop a")
    for move in "stop b c", "start a", "start b c":
        checks.step(site, move)
    assert len(site.running) == 3
    assert site.acknowledged.keys() <= site.leaders[0].machine.directory.writes()


def test_added_machine_starts_with_join_after_a_force_and_a_wipe():
    site = play("node", "add e, start e, stop a b c e, force e, wipe e, start e", size=5)
    assert any("cannot join" in line for line in site["e"].log)


def test_forced_member_reports_the_cluster_that_has_removed_it_meanwhile():
    site = play("node", "cut a, remove a, force a, heal")
    assert leading(site) in ("ab", "ac")
    assert site["a"].process.cluster.errors


def test_cluster_serves_again_after_two_transfers_to_members_that_cannot_win():
    moves = "start a b c, add d, start d, wipe b, cut a c, restore b, leave d, transfer c"
    assert leading(Setting("etcd", 4, 51831).play(moves.split(", "))) == "d"


def test_leader_does_not_leave_members_that_reach_only_it():
    site = play("node", "")
    leader = leading(site)
    for move in f"cut {' '.join(sorted(set('abc') - {leader}))}", f"leave {leader}":
        checks.step(site, move)
    assert len(site.leaders[0].raft.configuration.voters) == 3


@pytest.mark.parametrize(
    "moves", ["remove a, remove b, restore b, add b", "remove c, wipe c, add c, start c, remove a, restore a, remove b"]
)
def test_logs_lead_back_from_a_restore_on_a_machine_that_was_removed(moves):
    checks.recover(play("etcd", moves))


@pytest.mark.parametrize("program", ["etcd", "node"])
def test_restore_stops_the_old_members_only_while_it_serves(program):
    site = play(program, "stop a b c, restore a, restore b, stop b, start c")
    assert any("two clusters" in line for line in site["c"].process.cluster.errors)
    checks.step(site, "start b")
    assert site["c"].directory.superseded


def test_copy_at_the_address_of_an_added_member_stops_nobody():
    site = play("node", "remove a, restore a, add a")
    assert leading(site) in ("b", "c")


@pytest.mark.parametrize("program", ["etcd", "node"])
def test_empty_members_wait_beside_a_forced_one_also_after_a_restart_and_join_once_they_are_added(program):
    site = play(program, "wipe b, wipe c, force a, start b c, stop a b c, start b c")
    assert not site.leaders
    for move in "start a", "add b", "add c":
        checks.step(site, move)
    assert len(site.leaders[0].raft.configuration.voters) == 3


def test_same_restore_twice_machine_by_machine_gives_the_backups_data():
    site = play("etcd", "stop a b c, restore a, restore b, restore c")
    written = set(site.acknowledged) - set(dict(site.backup[0].records.items()))
    for name in "abc":
        checks.step(site, f"restore {name}")
    assert written
    assert not any(written & machine.directory.writes() for machine in site.machines)
    assert all(each.raft.leader_id for each in site.running)


def test_restored_member_that_is_put_back_to_an_older_copy_is_repaired():
    site = play("node", "stop a b c, restore a, restore b, restore c")
    leader = site.leaders[0]
    machine = next(each for each in site.machines if each is not leader.machine)
    checks.step(site, f"stop {machine.name}")
    older = deepcopy(machine.directory)
    for verb in "start", "stop":
        checks.step(site, f"{verb} {machine.name}")
    machine.directory = older
    checks.step(site, f"start {machine.name}")
    assert leader.raft.configuration.incarnation_of(machine.id) == machine.process.raft.incarnation
    assert machine.directory.writes() == leader.machine.directory.writes()
    assert not machine.log


@pytest.mark.parametrize("program", PROGRAMS)
@slow_variants
def test_old_members_that_boot_together_with_their_successor_give_way(program):
    site = play(program, "stop a b c, force a, add d, start d, add e, start e, stop a d e, start a b c d e", size=5)
    assert [each.machine.name for each in site.running] == ["a", "d", "e"]


@pytest.mark.parametrize("program", PROGRAMS)
@pytest.mark.parametrize("move", ["force b", "restore-alone b"])
def test_no_second_cluster_begins_beside_a_successor_that_has_grown(program, move):
    assert not play(program, f"stop a b c, force a, add d, start d, {move}", size=4)["b"].process


def test_successor_without_a_majority_only_delays_the_old_members():
    assert leading(play("node", "stop a b c, force a, add d, start d, stop d, start b c", size=4)) in ("b", "c")


@pytest.mark.parametrize("program", PROGRAMS)
def test_third_generation_outlasts_its_ancestor_and_both_say_which_is_older(program):
    site = Setting(program, 3).play([*BEGINNINGS["third-generation"][1], "start a b c"])
    assert len(site.running) == 3
    assert all(f"{site['a'].cluster.hex()[:8]} is the older one" in each.cluster.errors[0] for each in site.running)


def test_member_that_was_added_later_knows_all_ancestors():
    site = play("node", "stop a b c, recover a, stop a, recover a, set-aside b, add b, start b")
    assert len(site.ancestors[site["b"].cluster]) == 2
    assert {*site["b"].directory.storage.identity.ancestors} == site.ancestors[site["b"].cluster]


@pytest.mark.parametrize("program", ["etcd", "node"])
def test_old_members_that_were_added_to_their_successor_stay_stopped_without_it(program):
    moves = "stop a b c, force a, add b, add c, flag-existing b, flag-existing c, start b c, stop a, start b c"
    assert not play(program, moves).running


def test_old_members_whose_force_flag_has_met_their_successor_stay_stopped_without_it():
    assert not play("etcd", "stop a b c, force a, force b, force c, stop a, start b c").running


def test_members_that_were_set_aside_found_no_cluster_and_name_their_add():
    site = play("node", "stop a b c, set-aside a, set-aside c, start a c")
    assert not site.leaders
    checks.step(site, "recover b")
    assert any("ADD 3=c:1" in line for line in site["c"].process.cluster.warnings)


@quick_test
@pytest.mark.parametrize("program", PROGRAMS)
def test_replacement_does_not_begin_beside_the_original(program):
    site = play(program, "replace-original d", size=4)
    assert [each.machine.name for each in site.running] == ["a", "b", "c"]


@pytest.mark.parametrize("program", ["node", "node-tls"])
def test_replacement_that_has_grown_reports_the_original_and_stops_nobody(program):
    site = play(program, "stop a b c, replace-original d, add e", size=5)
    site["e"].listed = ("d:1",)
    for move in "start e", "start a b c":
        checks.step(site, move)
    assert len(site.running) == 5
    assert len(site["d"].process.raft.configuration.voters) == 2
    assert "two clusters" in site["d"].process.cluster.errors[0]


@quick_test
@pytest.mark.parametrize("program", ["node", "node-tls"])
def test_empty_majority_waits_for_the_last_founder_and_the_old_disks_bring_the_cluster_back(program):
    site = play(program, "stop a b c")
    disk = site["a"].directory
    for move in "wipe a", "wipe b", "start a b":
        checks.step(site, move)
    assert [each.cluster.missing_founders for each in site.running] == [(3,), (3,)]
    site["a"].directory = disk
    checks.step(site, "start a c")
    assert site.acknowledged.keys() <= site["b"].directory.writes()


@pytest.mark.parametrize("program", ["etcd", "node-majority"])
def test_late_survivor_reports_the_cluster_that_empty_members_have_founded(program):
    site = play(program, "stop a b c, wipe a, wipe c, recover b, stop b, start a c, start b")
    assert len(site.leaders) == 2
    assert all(each.cluster.errors for each in site.running)
