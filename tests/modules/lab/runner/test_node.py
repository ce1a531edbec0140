"""A solution as a cluster of real processes, with the command-line client."""

import itertools
import json
import threading
from concurrent.futures import ThreadPoolExecutor

import grpc
import pytest

from raftkv import Client, NotApplied, OutcomeUnknown
from raftkv.lab import AppendEntries, AppendReply, Entry, RequestVote
from raftkv.lab.runner import messages
from raftkv.tools.shell.command_table import parse
from raftkv.tools.shell.lab_cluster import LabCluster
from raftkv.wire.raft_pb2_grpc import RaftNodeStub
from tests.harness.linearizability.checker import check
from tests.harness.linearizability.history import Kind, Outcome, Recorder
from tests.modules.lab.runner.conftest import CLIENT
from tests.modules.lab.samples import CORRECT, STYLES, before, edited
from tests.support.long_tests import slow_test
from tests.support.processes import Cluster, free_addresses, wait_until
from tests.support.terminal import CTRL_C, ENTER, Terminal


def code_of(call, request):
    with pytest.raises(grpc.RpcError) as failure:
        call(request)
    return failure.value.code().name


def test_client_follows_the_leader_and_nodes_log_each_rpc(new_lab):
    lab = new_lab()
    lab.start_with_fixed_leader()
    commands = "GET k", "SET k grün # and  blue", "GET k", "SET k ''", "GET k", "DEL k", "STATUS"
    done = lab.commands(lab[2], *commands, "--keep-going")
    lines = done.stdout.splitlines()
    assert lines[:5] == ["(nil)", "OK", "grün # and  blue", "OK", ""]
    assert lines[5].startswith("ERROR UNIMPLEMENTED: lab nodes serve only")
    assert [line.split()[2] for line in lines[-3:]] == ["leader", "follower", "follower"]
    for text in "is CANDIDATE in term 1", "to S2: RequestVote(", "is LEADER", "ServeClient(GET k)":
        assert text in lab[1].log
    lab[2].wait_for_line("applies entry 2: SET k grün")
    assert "from S1: AppendEntries(" in lab[2].log
    assert ", [], " not in lab[2].log

    refusal = lab[2].ask("SET k v")
    assert (refusal.success, refusal.leader_id, refusal.leader_address) == (False, 1, lab[1].address)
    assert lab[1].ask("GET LEADER").leader_id == 1
    assert code_of(lab[1].ask, "GET missing") == "NOT_FOUND"
    assert code_of(lab[1].ask, "SET k") == "INVALID_ARGUMENT"
    assert code_of(lab[1].ask, "SET k " + "v" * 20_000) == "INVALID_ARGUMENT"
    assert [each.status for each in lab.stop()] == [0, 0, 0]


def test_help_lists_only_what_lab_nodes_serve(new_lab):
    lab = new_lab()
    lab.start_with_fixed_leader()
    _, *listed, of_get, of_del = lab.commands(lab[1], "GET k", "HELP", "HELP get", "HELP DEL").stdout.splitlines()
    assert [line.split()[0] for line in listed] == ["SET", "GET", "STATUS", "HELP", "EXIT"]
    assert of_get == listed[1]
    assert "lab nodes serve only" in of_del


def test_messages_arrive_as_they_were_sent():
    request = AppendEntries(5, 4, 3, (Entry(3), Entry(4, "NO-OP"), Entry(5, "")), 2, note=-1)
    assert messages.decode(messages.encode_request(request, messages.identity(1, 2, {}))) == request
    assert messages.decode(messages.encode_reply(AppendReply(5, False, 7))) == (5, False, 7)


@slow_test
@pytest.mark.parametrize("name", [*STYLES, "refused_votes_dropped"])
def test_solution_in_another_style_serves(new_lab, name):
    lab = new_lab(CORRECT[name])
    lab.start_with_fixed_leader()
    assert lab.commands(lab[3], "SET k 1", "SET k 2", "SET k 1", "GET k").stdout == "OK\nOK\nOK\n1\n"


@slow_test
def test_write_without_a_majority_is_unknown_and_is_not_repeated(new_lab):
    lab = new_lab()
    lab.start_with_fixed_leader()
    lab.kill(lab.nodes[1:])
    response = json.loads(lab.commands(lab[1], "SET k v", "--json").stdout)
    assert (response["code"], response["outcome"]) == ("UNAVAILABLE", "unknown")
    assert lab[1].log.count("ServeClient(SET k v)") == 1
    lab[2].start("--heartbeats")
    lab[2].wait_for_line(", [], commit")
    wait_until(lambda: lab.commands(lab[1], "GET k").stdout == "v\n", "the write is applied after all")


@slow_test
def test_prompt_names_the_lab_and_goes_on_after_an_interrupted_write(new_lab, tmp_path):
    lab = new_lab()
    lab.start_with_fixed_leader()
    with Terminal([*CLIENT, lab[2].address], {"XDG_STATE_HOME": str(tmp_path)}, str(tmp_path)) as terminal:
        terminal.expect("These lab nodes serve")
        terminal.expect("raftkv>")
        lab.kill(lab.nodes[1:])
        terminal.type("SET k v" + ENTER)
        lab[1].wait_for_line("ServeClient(SET k v)")
        terminal.type(CTRL_C)
        terminal.expect("the write may have been applied")
        terminal.expect("raftkv>")
        terminal.type("STATUS" + ENTER)
        terminal.expect("unreachable")


@slow_test
def test_library_does_not_write_without_sessions(new_lab):
    lab = new_lab()
    lab.start_with_fixed_leader()
    with Client([lab[1].address], timeout=1) as client, pytest.raises(NotApplied):
        client.set("k", "v")
    assert "ServeClient" not in lab[1].log


@slow_test
@pytest.mark.parametrize(("code", "error"), [("self.log[7]", "IndexError"), ("while True: pass", "EndlessLoop")])
def test_exception_stops_the_node_and_names_the_line(new_lab, code, error):
    source = edited(*before("self.role = CANDIDATE", f"print('mine')\n        {code}"))
    line = source.partition(code)[0].count("\n") + 1
    node = new_lab(source)[1]
    node.launch()
    done = node.wait()
    assert done.status == 1
    assert "mine\n" in done.stdout
    assert f"mine.py: Line {line}: {error}" in done.stderr
    assert done.stderr.endswith(f"{line} | {code}\n")


@slow_test
def test_follower_that_cannot_save_stops_without_acknowledging(new_lab):
    lab = new_lab()
    lab.start_with_fixed_leader()
    lab[3].kill()
    lab[1].ask("SET k old")
    (lab[2].data_dir / "lab-state.json.tmp").mkdir()
    assert code_of(lab[1].ask, "SET k new") == "UNAVAILABLE"
    assert "lab-state.json.tmp" in lab[2].wait().stderr.splitlines()[-1]


@slow_test
def test_five_processes_stay_linearizable_through_kills(new_lab):
    lab, recorder, is_over = new_lab(size=5), Recorder(), threading.Event()
    lab.start()
    commands = LabCluster(lab[1].status().members)

    def work(name):
        with Client(lab.founders) as client:
            for number in itertools.takewhile(lambda _: not is_over.is_set(), itertools.count()):
                key, value, is_write = f"k{number % 5}", f"{name}{number}", number % 3 == 0
                call = recorder.invoke(name, Kind.SET if is_write else Kind.GET, key.encode(), value.encode())
                try:
                    response = commands.run(client, parse(f"SET {key} {value}" if is_write else f"GET {key}"))
                    call.returned(None if is_write else response)
                except NotApplied:
                    call.not_applied()
                except OutcomeUnknown:
                    call.unknown()

    def successes():
        return sum(each.outcome is Outcome.OK for each in recorder.history())

    def wait_for_progress():
        goal = successes() + 80
        wait_until(lambda: successes() > goal or any(each.done() for each in workers), "clients make progress")

    with ThreadPoolExecutor(4) as pool:
        workers = [pool.submit(work, name) for name in "abcd"]
        try:
            for _ in range(2):
                wait_for_progress()
                lab.leader().kill()
            wait_for_progress()
            lab.kill()
            lab.start()
            wait_for_progress()
        finally:
            is_over.set()
    for worker in workers:
        worker.result()
    verdict = check(recorder.history())
    assert verdict.linearizable, str(verdict)


@slow_test
@pytest.mark.parametrize("is_founded", [False, True])
def test_lab_nodes_and_a_real_node_with_the_same_addresses_ignore_each_other(new_lab, tmp_path, is_founded):
    with Cluster(tmp_path / "real") as real:
        if is_founded:
            real.start()
            real.client().set("k", "real")
            real.wait_caught_up()
            real.kill()
        real[3].start()
        status = wait_until(real[3].status, "the real node responds")
        lab = new_lab(edited("self.current_term += 1", "self.current_term += 100"), addresses=real.founders)
        lab.start(lab.nodes[:2])
        wait_until(lambda: lab.commands(lab[1], "SET k lab").stdout == "OK\n", "the lab nodes serve")
        lab.leader().wait_for_line("refused; it is a real node")
        later = real[3].status(60)
        assert (later.term, later.last_log_index, later.leader_id) == (status.term, status.last_log_index, 0)
        assert "from S3" not in lab[1].log
        lab[2].kill()
        real[2].start()
        assert real.client(timeout=50).get("k") == (b"real" if is_founded else None)


@slow_test
def test_peer_needs_the_labs_protocol_and_the_same_members(new_lab):
    lab = new_lab()
    lab[1].start()
    members = dict(enumerate(lab.founders, 1))
    stub = RaftNodeStub(lab.caller(lab[1].address).channel)
    right, real = messages.identity(2, 1, members), messages.identity(2, 1, members)
    real.protocol = 5
    for wrong in real, messages.identity(2, 1, members | {4: free_addresses(1)[0]}), messages.identity(2, 3, members):
        for call, request in (stub.RequestVote, RequestVote(900, 0, 0)), (stub.AppendEntries, AppendEntries(900)):
            assert code_of(call, messages.encode_request(request, wrong)) == "FAILED_PRECONDITION"
    assert stub.RequestVote(messages.encode_request(RequestVote(800, 0, 0), right)).vote_granted
