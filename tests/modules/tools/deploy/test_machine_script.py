"""The decisions of raftkv-machine, in states of a cluster that real hosts (tests/hosts) would take long to reach."""

import io
import json
import shlex
import socket
import subprocess
import sys

import pytest

from raftkv.client.administration import ClusterMember, NodeStatus
from raftkv.client.failures import CONNECTION_REFUSED
from raftkv.common.protocol import node_status
from raftkv.core.storage import Storage
from raftkv.server.peers.bootstrap.drivers import joining
from raftkv.server.peers.bootstrap.types import CannotJoin
from raftkv.tools.daemon.main import NodeProgram, _refusal, _ReplayProgress
from raftkv.tools.daemon.node_log import JsonLog, TextLog
from raftkv.tools.deploy.rendering.templates import script
from raftkv.tools.deploy.scripts.ask_cluster import refusing_address, survey
from raftkv.tools.shell.responses import JsonPrinter
from tests.support.fake_cluster import FakeCluster
from tests.support.long_tests import slow_test
from tests.support.places import find_place

pytestmark = slow_test

# In place of systemd or Compose. Each pause takes ten seconds of a clock of its own.
FORM = """
name=kv machine=raftkv-machine id=1 form=test work=. target=. clock=0 phase=before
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
ask_cluster() { sed "s/7777/$clock/" "$phase-$1"; }
"""
ROWS = {
    "L": {"role": "leader", "leader_id": 9, "serving": True, "commit_index": 500},
    "f": {"role": "follower", "leader_id": 9, "applied_index": 500},
    "l": {"role": "follower", "leader_id": 9},  # a learner
    "b": {"role": "follower", "leader_id": 9, "applied_index": 7777},  # behind, and catching up
    "w": {"role": "follower", "leader_id": 9, "lacks_vote": True},
    "c": {"role": "pre-candidate"},
    "-": {"role": "unreachable", "error": str(CONNECTION_REFUSED), "seen_by": 9},
    "s": {"role": "unreachable", "error": "no response, {really}", "seen_by": 9},
}


def as_json(rows):
    JsonPrinter(text := io.TextIOWrapper(io.BytesIO())).value(rows)
    return json.loads(text.buffer.getvalue())["value"]


@pytest.fixture
def run(tmp_path):
    """A cluster has a letter of ROWS for each member; the first is this machine's, unless it is a space."""

    def run_script(command, before="", after=None, changes="", lists_members=True):
        for phase, letters in ("before", before), ("after", after or before):
            members = [(id, letter) for id, letter in enumerate(letters, 1) if letter != " "]
            statuses = [NodeStatus(id, "h:1", **ROWS[letter]) for id, letter in members]
            listed = [ClusterMember(id, "h:1", each == "l", each == "L", each == "w") for id, each in members]
            found = survey(1, as_json(statuses), as_json(listed) if lists_members else [])
            (tmp_path / f"{phase}-survey").write_text(f"{found}\n")
        (tmp_path / "backup").mkdir(exist_ok=True)
        (tmp_path / "backup/addresses").write_text("h:1\n" * (len(before) or 3))
        (tmp_path / "node.env").write_text('RAFTKV_LISTEN=":2380"\r\nRAFTKV_CLIENT_ADVERTISE="kv:2379"\r\n')
        head, tail = script("machine.sh").split("\nfind_member\nselect_form\nprepare_commands\n")
        words = ["sh", "-c", f"{head}{FORM}{changes}\n{tail}", "raftkv-machine", *command.split()]
        done = subprocess.run(words, cwd=tmp_path, capture_output=True, text=True, timeout=120, check=False)
        return done.returncode, done.stdout + done.stderr

    return run_script


def test_set_addresses_names_the_commands_of_the_machines(run, tmp_path):
    Storage(tmp_path / "data", member_id=1, members={1: "a:1", 2: "b:1"}).close()
    on_data = f'{shlex.quote(sys.executable)} -m raftkv "$1" data "$2" "$3"'
    status, said = run(
        "set-addresses c:1 d:1", changes=f"node_state() {{ echo stopped; }}; run_on_data() {{ {on_data}; }}"
    )
    assert status == 0, said
    assert "  raftkv-machine set-addresses " in said
    assert "DIRECTORY" not in said


@pytest.mark.parametrize("cluster", ["fL-", "Lfc", "fLw", "fL-l", "fLf-", "fLf--"])
def test_restart_that_would_cost_the_majority_needs_force_but_stop_only_warns(cluster, run):
    status, said = run("restart", cluster)
    assert (status, "add --force" in said, "launched" in said) == (1, True, False)
    for command in "restart --force", "stop":
        status, said = run(command, cluster)
        assert (status, "does not serve" in said) == (0, True)


@pytest.mark.parametrize(("cluster", "status"), [("fL-", 1), ("fLw", 1), ("fLf", 0)])
def test_majority_is_protected_even_if_the_leader_fails_to_list_the_members(cluster, status, run):
    assert run("restart", cluster, lists_members=False)[0] == status


@pytest.mark.parametrize("line", [" RAFTKV_ID = 1", "export RAFTKV_ID=1 # the first"])
def test_majority_is_protected_however_the_id_is_spelled(line, run):
    changes = f"echo '{line}' >node.env; id=$(setting ID .); ask_cluster() {{ [ $2 = 1 ] && cat before-survey; }}"
    assert "first bring back member 3" in run("restart", "fL-", changes=changes)[1]


@pytest.mark.parametrize("cluster", ["L", "Lf", "Lfl", "fLf", "fLs", "cLf", "lLf-", "fLff-", "c--", " Lf-", ""])
def test_no_other_restart_is_refused(cluster, run):
    status, said = run("restart", cluster, changes="" if "L" in cluster else "health() { [ $phase = after ]; }")
    assert (status, said.splitlines()[:2]) == (0, ["launched", "kv serves"])


@pytest.mark.parametrize("fault", ["rm ./*-survey", "echo OCI runtime exec failed >before-survey"])
def test_node_that_serves_is_not_restarted_if_the_members_cannot_be_asked(fault, run):
    status, said = run("restart", "fLf", changes=fault)
    assert (status, "can't be asked" in said, "launched" in said) == (1, True, False)
    for command, cluster in ("restart --force", "fLf"), ("stop", "fLf"), ("start", "fLf"), ("restart", "fL"):
        assert run(command, cluster, changes=fault)[0] == 0


def test_restart_fails_if_the_node_refuses_its_clients(run):
    status, said = run("restart", "fLf", changes="echo kv:2379 >after-port; launched_at=1")
    assert (status, "refuses clients at kv:2379" in said, "serves" in said) == (1, True, False)


def test_mistyped_client_port_is_distinguished_from_a_forwarded_one():
    with socket.socket() as advertised:
        advertised.bind(("127.0.0.1", 0))
        address = f"127.0.0.1:{(port := advertised.getsockname()[1])}"
        settings = {"RAFTKV_CLIENT_ADVERTISE": address, "RAFTKV_CLIENT_LISTEN": ":2397"}
        assert refusing_address(settings) == address
        assert refusing_address(settings | {"RAFTKV_CLIENT_LISTEN": f":2397,https://:{port}"}) == ""
        advertised.listen()
        assert refusing_address(settings) == ""


@pytest.mark.parametrize(
    ("cluster", "problem", "missing"),
    [
        ("", repr(node_status.AWAITS_INIT), "init"),
        (" Lf", "", "MEMBER ADD 1=kv:2380"),
        ("c--", "", "majority"),
    ],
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


@pytest.mark.parametrize("log", [TextLog, JsonLog])
def test_start_waits_as_long_as_the_node_replays_its_log(log, run, tmp_path, monkeypatch, capsys):
    monkeypatch.setattr(_ReplayProgress, "_INTERVAL", 0)
    progress = _ReplayProgress(log(1))
    for step in range(20):
        progress(step * 1024, 20 * 1024)
    (tmp_path / "log").write_text(capsys.readouterr().err)
    changes = "last_lines() { head -n $((clock / 10)) log; }; probe_node() { [ $clock -gt 200 ]; }"
    assert run("start", changes=changes)[0] == 0


@pytest.mark.parametrize(
    ("member", "state", "missing"),
    [
        pytest.param(9, {}, "MEMBER ADD 1=kv:2380", id="not added"),
        pytest.param(3, {"learners": {3}, "joined": {3: 99}}, "majority", id="its MEMBER ADD is not committed"),
        pytest.param(3, None, "majority", id="no leader"),
    ],
)
def test_log_of_the_node_explains_why_it_cannot_join_yet(member, state, missing, run, tmp_path, monkeypatch, capsys):
    if missing == "majority":
        monkeypatch.setattr(joining, "FIRST_TIME_S", 1.0)
    with FakeCluster() as cluster:
        if state is None:
            cluster.elect(0)
        vars(cluster).update(state or {})
        with pytest.raises(CannotJoin) as refusal:
            find_place(member, None, cluster.addresses)
    reworded = _refusal(NodeProgram("raftkv-node", (), (), reword=lambda _: "other words"), refusal.value)
    for log in TextLog, JsonLog:
        log(member).refuse("raftkv-node", reworded)
        (tmp_path / "log").write_text(capsys.readouterr().err)
        status, said = run("start", " c-", changes="node_state() { echo restarting; }; last_lines() { cat log; }")
        assert (status, missing in said) == (0, True), said


@pytest.mark.parametrize("command", ["", "reboot", "stop now", "logs -n", "logs -n x", "recover --backup="])
def test_wrong_usage_has_status_2(command, run):
    assert run(command)[0] == 2


@pytest.mark.parametrize("reason", ["", "ERROR no space"])
def test_status_prints_why_the_last_backup_has_failed(reason, run):
    changes = f"run_client() {{ :; }}; backup_folder() {{ echo .; }}; backup_failure() {{ printf '{reason}'; }}"
    status, said = run("status", "L", changes=changes)
    assert (status, said.partition("has failed: ")[2].strip()) == (0, reason)
