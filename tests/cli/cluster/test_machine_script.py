"""The decisions of raftkv-machine, in states of a cluster that real hosts (tests/hosts) would take long to reach."""

import subprocess

import pytest

from raftkv.cli.cluster.templates import script
from raftkv.cli.responses import JsonPrinter
from raftkv.client.administration import ClusterMember, NodeStatus
from raftkv.protocol.founding import AWAITS_INIT
from tests.support.long_tests import slow_test

pytestmark = slow_test

# In place of systemd or Compose. Each pause takes ten seconds of a clock of its own.
FORM = """
name=kv id=1 form=test work=. target=. clock=0 phase=before
seconds() { echo $clock; }
sleep() { clock=$((clock + 10)); }
node_state() { echo running $phase; }
node_pid() { echo none; }
awaits_clock() { false; }
launch_node() { phase=after; echo launched; }
stop_node() { :; }
last_lines() { echo the last line; }
data_folder() { echo none; }
run_node() { :; }
health() { :; }
probe_node() { [ "$1" = --live ] || health; }
run_client() { sed "s/7777/$clock/" "$phase-$4"; }
"""
ROWS = {
    "L": {"role": "leader", "leader_id": 9, "serving": True, "commit_index": 500},
    "f": {"role": "follower", "leader_id": 9, "applied_index": 500},
    "l": {"role": "follower", "leader_id": 9},  # a learner
    "b": {"role": "follower", "leader_id": 9, "applied_index": 7777},  # behind, and catching up
    "w": {"role": "follower", "leader_id": 9, "lacks_vote": True},
    "c": {"role": "pre-candidate"},
    "-": {"role": "unreachable", "error": "connection refused", "seen_by": 9},
    "s": {"role": "unreachable", "error": "no response, {really}", "seen_by": 9},
}


@pytest.fixture
def run(tmp_path):
    """A cluster has a letter of ROWS for each member; the first is this machine's, unless it is a space."""

    def run_script(command, before="", after=None, changes=""):
        for phase, letters in ("before", before), ("after", after or before):
            members = [(id, letter) for id, letter in enumerate(letters, 1) if letter != " "]
            for name, rows in {
                "STATUS": [NodeStatus(id, "h:1", **ROWS[letter]) for id, letter in members],
                "MEMBERS": [ClusterMember(id, "h:1", each == "l", each == "L", each == "w") for id, each in members],
            }.items():
                with open(tmp_path / f"{phase}-{name}", "w") as file:
                    JsonPrinter(file).value(rows)
        (tmp_path / "node.env").write_text('RAFTKV_LISTEN=":2380"\r\nRAFTKV_CLIENT_ADVERTISE="kv:2379"\r\n')
        head, tail = script("machine.sh").split("\nfind_member\nselect_form\nprepare_commands\n")
        words = ["sh", "-c", f"{head}{FORM}{changes}\n{tail}", "raftkv-machine", *command.split()]
        done = subprocess.run(words, cwd=tmp_path, capture_output=True, text=True, timeout=120, check=False)
        return done.returncode, done.stdout + done.stderr

    return run_script


@pytest.mark.parametrize("cluster", ["fL-", "Lfc", "fLw", "fL-l", "fLf-", "fLf--"])
def test_restart_that_would_cost_the_majority_needs_force_but_stop_only_warns(cluster, run):
    status, said = run("restart", cluster)
    assert (status, "add --force" in said, "launched" in said) == (1, True, False)
    for command in "restart --force", "stop":
        status, said = run(command, cluster)
        assert (status, "does not serve" in said) == (0, True)


@pytest.mark.parametrize("cluster", ["L", "Lf", "Lfl", "fLf", "fLs", "cLf", "lLf-", "fLff-", "c--", " Lf-", ""])
def test_no_other_restart_is_refused(cluster, run):
    status, said = run("restart", cluster)
    assert (status, said.splitlines()[:2]) == (0, ["launched", "kv serves"])


@pytest.mark.parametrize(
    ("cluster", "problem", "missing"),
    [("", AWAITS_INIT, "init"), (" Lf", "", "ADD 1=kv:2380"), ("c--", "", "majority")],
)
def test_live_node_is_enough_if_something_else_is_missing(cluster, problem, missing, run):
    status, said = run("restart", cluster, changes=f"health() {{ echo {problem}; false; }}")
    assert (status, missing in said.splitlines()[1]) == (0, True)


@pytest.mark.parametrize(("before", "after"), [("fLf", "cc-"), ("fLf", "cLf"), ("c--", "cLf"), ("fLf", "bLf")])
def test_restart_fails_if_the_node_could_serve_and_does_not(before, after, run):
    status, said = run("restart", before, after, "health() { false; }")
    assert (status, "the last line\nraftkv-machine: kv has made no progress" in said) == (1, True)


def test_start_waits_as_long_as_the_node_catches_up(run):
    status, said = run("start", "bLf", changes="health() { [ $clock -gt 200 ]; }")
    assert (status, said.splitlines()[0]) == (0, "kv serves")


@pytest.mark.parametrize("command", ["", "reboot", "stop now", "logs -n", "logs -n x", "recover --backup="])
def test_wrong_usage_has_status_2(command, run):
    assert run(command)[0] == 2
