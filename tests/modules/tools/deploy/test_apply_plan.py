"""The plan and the loop of `raftkv apply`, on a model of the machines that checks each step for safety."""

import re
import shlex
import subprocess
import sys
from contextlib import suppress
from dataclasses import replace
from itertools import count, product

import pytest

from raftkv import RaftNode
from raftkv.tools.console.program import Failed
from raftkv.tools.deploy.folder import Description, Machine
from raftkv.tools.deploy.planning.observed import MachineState, MemberState, ObservedState
from raftkv.tools.deploy.planning.plan import plan
from raftkv.tools.deploy.planning.steps import Action
from raftkv.tools.deploy.rollout.loop import Rollout
from tests.support.processes import free_port, wait_until
from tests.support.releases import ROOT

ID = "ab" * 16
LEASE_S = 8


def machine(id):
    return Machine(id, f"kv{id}", f"kv{id}", *(f"kv{id}:{port}" for port in (2380, 2379, 2381, 2379)), id <= 3)


class Model:
    """Each set has the ids of the machines of which that is true."""

    def __init__(self, size=3, added=(), removed=(), upgrade=False, **sets):
        old = {*range(1, size + 1)}
        self.ids = {*old, *added}
        members = tuple(map(machine, sorted(self.ids - {*removed})))
        self.cluster = Description(members, "systemd", 1 << 30, ID, tuple(map(machine, removed)))
        self.data, self.running, self.voters, self.unrevoked = dict.fromkeys(old, ID), {*old}, {*old}, {*removed}
        self.learners, self.no_ssh, self.outdated, self.stale, self.uninstalled = set(), set(), set(), {*added}, set()
        self.behind, self.broken, self.never_votes, self.renewed = set(), set(), set(), set()
        self.old_program, self.unprepared = ({*self.ids} if upgrade else set() for _ in range(2))
        self.leader, self.clock, self.started_at, self.has_backup, self.is_locked = 1, 0, -100, False, False
        self.overrides, self.addresses, self.options = {}, {}, {}
        self.taken, self.said, self.questions, self.after_step = [], [], 0, lambda: None
        vars(self).update(sets)

    def serves(self, without=0):
        return len(self.voters & self.running - {without}) > len(self.voters) // 2

    def gather_facts(self):
        self.clock += 1
        machines = {
            id: MachineState(
                is_running=id in self.running,
                cluster_id=self.data.get(id, ""),
                has_files=id not in self.stale,
                is_outdated=id in self.running & (self.outdated | self.old_program),
                lacks_only_settings=id in self.renewed,
                changes_settings=id in self.running & self.outdated,
                is_prepared=id not in self.unprepared,
                changes_program=id in self.old_program,
                **self.overrides.get(id, {}),
            )
            for id in self.ids - self.no_ssh - self.uninstalled
        }
        now = ObservedState(self.cluster, machines, dict.fromkeys(self.no_ssh, "timeout"), **self.options)
        if not self.serves():
            return now
        if self.leader not in self.voters & self.running:
            self.leader = min(self.voters & self.running)
        members = {
            id: MemberState(
                self.addresses.get(id, ""), id in self.learners, id in self.running, True, id in self.behind, "1"
            )
            for id in self.voters | self.learners
        }
        return replace(now, leader=self.leader, members=members, lease_s=LEASE_S, unrevoked=frozenset(self.unrevoked))

    def begin(self):
        self.is_locked = True

    def take(self, step):
        id, served = step.machine.id, self.serves()
        assert self.is_locked
        assert id not in self.no_ssh or step.action in (Action.REMOVE, Action.REVOKE)
        self.taken.append(f"{step.action.name.lower()} {id}")
        getattr(self, step.action.name.lower())(id)
        assert self.serves() or not served
        self.after_step()

    def prepare(self, id):
        self.unprepared.remove(id)

    def back_up(self, id):
        assert self.serves()
        self.has_backup = True

    def install(self, id):
        assert id not in self.outdated
        self.stale.discard(id)

    def install_partly(self, id):
        self.renewed.add(id)

    def start(self, id):
        assert id not in self.unprepared
        assert self.has_backup or id not in self.old_program & {*self.data} or "wants_backup" in self.options
        if id in self.broken:
            raise Failed("it has ended")
        self.running.add(id)
        self.started_at = self.clock
        for each in self.stale, self.outdated, self.old_program:
            each.discard(id)

    def restart(self, id):
        assert id in self.outdated | self.old_program
        if self.data:
            assert self.serves(without=id) or (len(self.voters) < 3 and "does not serve" in self.output)
            assert self.clock > self.started_at + LEASE_S
            assert len(self.voters - self.no_ssh) > len(self.voters) // 2
        self.start(id)

    def add(self, id):
        assert id not in {*self.data, *self.voters, *self.learners}
        self.learners.add(id)

    def await_vote(self, id):
        assert id in self.running
        if id not in self.never_votes:
            self.learners.remove(id)
            self.voters.add(id)
            self.data[id] = ID

    def remove(self, id):
        assert {each.id for each in self.cluster.members} <= self.voters
        assert id not in self.running or self.voters <= self.running
        self.voters.remove(id)

    def revoke(self, id):
        assert id not in self.voters
        self.unrevoked.remove(id)
        self.renewed.clear()
        self.stale |= {each.id for each in self.cluster.members}

    def uninstall(self, id):
        assert id not in self.voters | self.unrevoked
        self.uninstalled.add(id)
        self.running.discard(id)

    def time(self):
        return self.clock

    def sleep(self, seconds):
        self.clock += seconds

    def confirm(self):
        self.questions += 1

    @property
    def output(self):
        return "\n".join(self.said)

    def apply(self):
        """Returns the steps of this run, and its problems."""
        before = len(self.taken)
        problems = Rollout(self, self.said.append, self.confirm).run().problems
        return ", ".join(self.taken[before:]), "\n".join(problems)


def before_init(**sets):
    model = Model(data={}, voters=set(), **sets)
    model.cluster = replace(model.cluster, cluster_id=None)
    return model


PREPARE = "prepare 1, prepare 2, prepare 3"
REPLACE = "add 4, start 4, await_vote 4, remove 2, revoke 2"
TASKS = {
    "new cluster": (lambda: before_init(running=set(), upgrade=True), f"{PREPARE}, start 1, start 2, start 3"),
    "setting before init": (lambda: before_init(outdated={2}), "restart 2"),
    "upgrade": (lambda: Model(upgrade=True), f"{PREPARE}, back_up 1, restart 2, restart 3, restart 1"),
    "setting": (lambda: Model(outdated={1, 2, 3}, leader=2), "restart 1, restart 3, restart 2"),
    "setting of one": (lambda: Model(size=1, outdated={1}), "restart 1"),
    "stopped node": (lambda: Model(running={1, 2}, outdated={1, 2}), "start 3, restart 2, restart 1"),
    "renewal": (lambda: Model(stale={1, 2, 3}), "install 1, install 2, install 3"),
    "live machine": (lambda: Model(added=[4], removed=[2]), f"{REPLACE}, install 1, install 3, install 4, uninstall 2"),
    "dead machine, and a setting": (
        lambda: Model(added=[4], removed=[2], running={1, 3}, no_ssh={2}, outdated={1, 3}),
        f"{REPLACE}, restart 3, restart 1, install 4",
    ),
}


@pytest.mark.parametrize("task", TASKS)
def test_run_takes_the_steps_that_it_has_shown_and_a_second_one_takes_none(task):
    make, steps = TASKS[task]
    model = make()
    shown = Rollout(model, print, None).show().steps
    assert (", ".join(f"{each.action.name.lower()} {each.machine.id}" for each in shown), model.taken) == (steps, [])
    assert (model.apply(), model.apply(), model.questions) == ((steps, ""), ("", ""), 1)
    assert "nothing to do" in model.said[-1]


@pytest.mark.parametrize("task", TASKS)
def test_run_that_is_interrupted_after_any_step_resumes_there(task):
    def interrupt():
        if len(model.taken) == limit:
            raise KeyboardInterrupt

    make, steps = TASKS[task]
    for limit in range(1, steps.count(",") + 2):
        model = make()
        model.after_step = interrupt
        with pytest.raises(KeyboardInterrupt):
            model.apply()
        assert model.apply()[1] == ""
        assert ", ".join(dict.fromkeys(model.taken)) == steps, limit


@pytest.mark.parametrize("size", [1, 2, 3, 4])
def test_no_step_is_unsafe_whichever_machines_are_down(size):
    ids = range(1, size + 1)
    for states in product(["well", "stopped", "no ssh", "dead"], repeat=size):
        running = {id for id in ids if states[id - 1] in ("well", "no ssh")}
        no_ssh = {id for id in ids if states[id - 1] in ("dead", "no ssh")}
        model = Model(size, [9], [1], running=running, no_ssh=no_ssh, outdated={*ids})
        problems = model.apply()[1]
        assert problems or (model.voters == {*ids, 9} - {1} and model.outdated <= {1} and no_ssh <= {1}), states


@pytest.mark.parametrize("victim", [1, 2, 3, 4])
def test_no_step_is_unsafe_if_a_machine_dies_during_the_run(victim):
    def die():
        if len(model.taken) == limit:
            model.running.discard(victim)
            model.no_ssh.add(victim)

    for limit in count(1):
        model = Model(added=[4], removed=[2], upgrade=True)
        model.after_step = die
        problems = model.apply()[1]
        if len(model.taken) < limit:
            break
        assert bool(problems) == (victim != 2)


@pytest.mark.parametrize(
    ("sets", "steps", "problem"),
    [
        (
            {"running": {1, 2}, "no_ssh": {3}, "stale": {1, 2}, "outdated": {1}},
            "install_partly 1, install 2",
            "back member 3",
        ),
        ({"no_ssh": {3}, "outdated": {1, 2, 3}}, "restart 2, restart 1", "kv3 can't be reached"),
        ({"no_ssh": {2, 3}, "outdated": {1}, "stale": {1}}, "install_partly 1", "can't lock a majority"),
        ({"size": 5, "no_ssh": {3, 4, 5}, "running": {2}}, "start 1", "no leader"),
        ({"no_ssh": {3}, "running": {2}}, "start 1", "kv3 can't be reached"),
        ({"no_ssh": {2, 3}, "running": set()}, "", "under way on kv2 or kv3"),
        ({"no_ssh": {1}, "running": set(), "data": {1: "cd" * 16, 2: ID, 3: ID}}, "", "under way on kv1"),
        ({"running": set(), "upgrade": True}, PREPARE, "--no-backup"),
        ({"running": set(), "data": {1: "cd" * 16, 2: ID}}, "", "recovery"),
        ({"running": set(), "data": {1: "cd" * 16}}, "", "recovery"),
        ({"removed": [2], "running": set(), "data": {1: ID, 2: "cd" * 16, 3: ID}}, "", "recovery"),
        ({"removed": [2], "data": {1: ID, 2: "cd" * 16, 3: ID}}, "", "recovery"),
        ({"stale": {1, 2}, "overrides": {3: {"obstacle": "older"}}}, "", "kv3: older"),
        ({"added": [4], "removed": [2], "no_ssh": {4}}, "", "kv4 is not a voter"),
        ({"added": [4], "removed": [2], "never_votes": {4}}, "add 4, start 4, await_vote 4", "kv4 is not a voter"),
        ({"added": [4], "removed": [2], "behind": {4}}, "add 4, start 4, await_vote 4", "4 is down or lags behind"),
        ({"removed": [2], "running": {1, 2}, "no_ssh": {3}}, "", "3 is down"),
        ({"removed": [2], "no_ssh": {1, 2, 3}}, "", "can't lock a majority"),
        ({"added": [4], "overrides": {4: {"version": "2"}}}, "", "the same version"),
        ({"added": [4], "data": {4: ID}}, "", "it has data"),
        ({"added": [4], "learners": {4}, "addresses": {4: "other:2380"}}, "", "another machine has its id"),
        ({"removed": [2], "addresses": {2: "other:2380"}}, "", "another address"),
    ],
)
def test_run_takes_only_the_safe_steps_and_names_what_is_left(sets, steps, problem):
    taken, problems = Model(**sets).apply()
    assert (taken, problem in problems) == (steps, True), problems


def test_machine_with_another_version_is_told_the_newest_version_of_the_members():
    now = Model(added=[4], overrides={4: {"version": "2.8.0"}}).gather_facts()
    members = {id: replace(member, version=f"2.{min(id + 8, 10)}.0") for id, member in now.members.items()}
    assert "it has raftkv 2.8.0, and the members have 2.10.0;" in str(plan(replace(now, members=members)))


@pytest.mark.parametrize("running", [{1, 2, 3}, {1}])
def test_upgrade_is_refused_before_any_step_while_a_member_runs_an_older_release(running):
    model = Model(running=running, upgrade=True, options={"too_old": ("kv1:2379 runs raftkv 1.10.0",)})
    taken, problems = model.apply()
    assert (taken, "upgrade to 2.0.0 first" in problems, "--no-backup" in problems) == ("", True, True)


@pytest.mark.parametrize("field", ["version", "image_version"])
def test_older_release_is_not_installed(field):
    taken, problems = Model(upgrade=True, overrides={2: {field: "1.10.0"}}).apply()
    assert (taken, "would start with raftkv 1.10.0" in problems) == ("", True)


def test_machine_that_a_finished_recovery_has_left_out_is_uninstalled():
    model = Model(removed=[2], voters={1, 3}, data={1: ID, 2: "cd" * 16, 3: ID})
    assert model.apply() == ("revoke 2, install 1, install 3, uninstall 2", "")


def test_stopped_cluster_is_upgraded_without_a_backup_on_request():
    model = Model(running=set(), upgrade=True, options={"wants_backup": False})
    assert model.apply() == (f"{PREPARE}, start 1, start 2, start 3", "")


def test_member_that_the_folder_lacks_is_only_reported():
    model = Model(voters={1, 2, 3, 7}, running={1, 2, 3, 7})
    assert (model.apply(), "member 7 is not in the folder" in model.output) == (("", ""), True)


def test_removal_that_costs_the_fault_tolerance_is_announced():
    assert "fewer than three voters remain" in Rollout(Model(removed=[2]), print, None).show().warnings[0]


def test_first_failure_ends_the_run_before_the_others_get_the_setting():
    model = Model(outdated={1, 2, 3}, stale={1, 2, 3}, broken={2})
    with suppress(Failed):
        model.apply()
    assert (model.taken, model.stale) == (["restart 2"], {1, 2, 3})


def test_node_that_cannot_start_does_not_block_the_renewal_of_the_others():
    model = Model(running={2, 3}, stale={1, 2, 3}, broken={1})
    with pytest.raises(Failed):
        model.apply()
    assert model.stale == {1}


def test_node_that_cannot_start_with_a_new_setting_leaves_the_others_with_only_the_renewal():
    model = Model(running={2, 3}, stale={1, 2, 3}, outdated={1, 2, 3}, broken={1})
    with pytest.raises(Failed):
        model.apply()
    assert model.taken == ["install_partly 2", "install_partly 3", "start 1"]


def test_upgrade_counts_as_resumed_only_once_a_member_runs_the_new_version():
    model = Model(upgrade=True)
    resumed = []
    model.after_step = lambda: resumed.append(model.gather_facts().has_upgraded_member)
    model.apply()
    assert resumed == ["restart" in step for step in model.taken]


@pytest.mark.parametrize("is_outdated", [False, True])
def test_installation_waits_only_for_a_node_that_needs_no_restart(is_outdated):
    now = Model(running={1, 2}, no_ssh={3}).gather_facts().with_machine(1, has_files=False, is_outdated=is_outdated)
    assert [(step.action, step.leaves_outdated_node) for step in plan(now).steps] == [(Action.INSTALL, is_outdated)]


def test_voter_that_only_seems_down_is_not_removed_while_the_leader_needs_it():
    now = Model(removed=[2], running={1, 2}, no_ssh={3}).gather_facts().with_member(2, is_up=False)
    assert plan(now).steps == []


def test_restart_without_effect_is_not_repeated():
    model = Model(outdated={2})
    model.after_step = lambda: model.outdated.add(2)
    with pytest.raises(Failed, match="still differs from the plan"):
        model.apply()
    assert model.taken == ["restart 2"]


def test_restart_that_was_not_shown_needs_another_confirmation():
    model = Model(running={1}, outdated={1})
    assert (model.apply(), model.questions) == (("start 2, start 3, restart 1", ""), 2)


def test_plan_says_that_a_removed_member_is_down():
    assert plan(Model(removed=[2], running={1, 3}).gather_facts()).steps[0].changes == ("it seems to be down",)
    assert plan(Model(removed=[2]).gather_facts()).steps[0].changes == ()


@pytest.mark.parametrize("running", [{1, 2, 3}, {2, 3}])
def test_broken_program_is_reported_and_does_not_block_the_renewal_of_the_others(running):
    taken, problems = Model(running=running, stale={1, 2, 3}, overrides={1: {"why_broken": "no Python"}}).apply()
    assert taken == "install 2, install 3"
    assert "kv1: the installed raftkv no longer runs (no Python)" in problems


@pytest.mark.parametrize(
    ("sets", "is_repair", "steps"),
    [
        ({}, True, "PREPARE 1, RESTART 1"),
        ({}, False, "PREPARE 1, BACK_UP 2, RESTART 1"),
        ({"size": 1, "running": set()}, True, "PREPARE 1, START 1"),
        ({"running": {1, 2}, "no_ssh": {3}}, True, "PREPARE 1"),
    ],
)
def test_broken_program_is_rebuilt_under_the_rules_of_any_restart(sets, is_repair, steps):
    now = Model(old_program={1}, unprepared={1}, **sets).gather_facts()
    planned = plan(now.with_machine(1, why_broken="no Python", is_repair=is_repair))
    assert ", ".join(f"{each.action.name} {each.machine.id}" for each in planned.steps) == steps


@pytest.mark.parametrize("field", ["version", "image_version"])
@pytest.mark.parametrize(
    ("release", "state_version", "can_read"),
    [("1.10.0", 10, True), ("1.10.0", 11, False), ("2.0.0", 11, True), ("2.0.0", 12, False), ("3.0.0", 12, True)],
)
def test_release_that_cannot_read_the_log_is_named(field, release, state_version, can_read):
    model = Model(upgrade=True, overrides={2: {field: release}}, options={"state_version": state_version})
    planned = plan(model.gather_facts())
    assert (f"cannot go back to raftkv {release}" not in str(planned.problems)) == can_read
    assert bool(planned.steps) == (can_read and release != "1.10.0")


def goes_back(former, ask_cluster, dump="false"):
    """Whether the agent restores this former release after a failed restart. The others are shell commands."""
    agent = (ROOT / "raftkv/tools/deploy/scripts/agent.sh").read_text()
    names = "fail|find_state_version|check_can_go_back|go_back"
    functions = re.findall(rf"^(?:{names})\(\) \{{.*?^\}}", agent, re.DOTALL | re.MULTILINE)
    stubs = {"ask_cluster": ask_cluster, "run_on_data": dump, "restore_program": "echo restored; exit"}
    functions += [f"{name}() {{ {body}; }}" for name, body in stubs.items()]
    script = "\n".join(["set -eu", f"name=kv1 former_version={former}", *functions, "go_back"])
    done = subprocess.run(["sh", "-c", script], capture_output=True, text=True, check=False)
    assert (done.stdout == "restored\n") != (f"{former} cannot read" in done.stderr)
    return done.stdout == "restored\n"


@pytest.mark.parametrize(
    ("former", "state_version", "expected"),
    [
        *[("1.10.0", "11", False), ("1.10.0", "10", True), ("1.10.0", "", True)],
        *[("2.0.0", "11", True), ("2.0.0", "12", False), ("3.0.0", "12", True), ("", "12", True)],
    ],
)
def test_failed_restart_goes_back_only_to_a_release_that_can_read_the_log(former, state_version, expected):
    assert goes_back(former, f"echo {state_version}") == expected


@pytest.mark.parametrize("ask_cluster", ["echo 0", "false"])
def test_own_log_decides_about_going_back_if_no_member_responds(ask_cluster, tmp_path):
    dump = shlex.join([sys.executable, "-m", "raftkv", "dump", str(tmp_path)])
    assert goes_back("2.0.0", ask_cluster, dump)
    with RaftNode(1, [f"127.0.0.1:{free_port()}"], tmp_path) as node, node.client() as client:
        wait_until(lambda: client.status()[0].state_version == 12, "the version has risen")
    assert not goes_back("2.0.0", ask_cluster, dump)
