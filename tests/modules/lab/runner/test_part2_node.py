"""A solution of the second part as a cluster of real processes."""

import re

import pytest

from raftkv.lab.part2 import AppendEntries, Command, Entry, InstallSnapshot, Snapshot, SnapshotReply, VoteReply
from raftkv.lab.part2.skeleton import extended
from raftkv.lab.runner import messages, part2_messages
from tests.modules.lab.part2.samples import CORRECT, SOLUTION
from tests.modules.lab.runner.conftest import CLIENT
from tests.modules.lab.runner.test_main import refusal
from tests.modules.lab.samples import ONE_PAGE
from tests.support.long_tests import slow_test
from tests.support.processes import run, wait_until

HEADER = messages.identity(1, 2, {})


def test_messages_arrive_as_they_were_sent():
    entries = (Entry(3), Entry(4, Command(2**47, 1, "k", 'grün "\0')), Entry(4, "[1]"), Entry(5, ""))
    request = AppendEntries(5, 4, 3, entries, 2, note=-1)
    received = part2_messages.decode_request(part2_messages.encode_request(request, HEADER))
    assert repr(received) == repr(request)
    for reply in VoteReply(5, True, -7), SnapshotReply(5, False, 7):
        assert repr(part2_messages.decode_reply(part2_messages.encode_reply(reply))) == repr(reply)


def test_large_snapshot_arrives_in_chunks_or_not_at_all():
    request = InstallSnapshot(5, Snapshot(4, 3, [{1: ("ü" * 2_500_000, None)}, set(), {2}]), note=9)
    first, *chunks = part2_messages.encode_request(request, HEADER)
    assert max(chunk.ByteSize() for chunk in chunks) < 4 * 2**20
    assert part2_messages.decode_snapshot(first, chunks) == request
    with pytest.raises(ValueError, match="incomplete"):
        part2_messages.decode_snapshot(first, chunks[:-1])


@slow_test
def test_follower_receives_a_snapshot_and_all_nodes_restart_from_theirs(new_lab):
    lab = new_lab(SOLUTION)
    lab.start_with_fixed_leader()
    lab[3].kill()
    assert lab.commands(lab[1], *(f"SET k{number} v #{number}" for number in range(7))).stdout == "OK\n" * 7
    assert "has discarded the entries up to" in lab[1].log
    assert re.search(r"to S2: AppendEntries\(.*SET k6 v #6:\d+\]", lab[1].log)
    lab.configure({"ELECTION_TIMEOUT": 3600})
    lab[3].start()
    lab[3].wait_for_line("from S1: InstallSnapshot(")
    wait_until(
        lambda: (lab[3].status().keys, lab[3].status().last_log_index) == (7, lab[1].status().last_log_index),
        "S3 has caught up",
    )
    lab.kill()
    lab[2].start()
    lab.configure({"ELECTION_TIMEOUT": 0.5})
    lab[3].start()
    assert lab.commands(lab[3], "GET k0", "SET k0 new", "GET k0", "GET k6").stdout == "v #0\nOK\nnew\nv #6\n"
    wait_until(lambda: lab[3].ask("GET k0") and "answers the read at once" in lab[3].log, "the leader has a lease")


@slow_test
def test_new_leader_waits_for_the_configured_lease_duration(new_lab):
    lab = new_lab(SOLUTION)
    lab.configure({"ELECTION_TIMEOUT": 0.5, "LEASE_DURATION": 6})
    lab.start()
    assert lab.commands(lab[1], "GET k", "SET k v").stdout == "(nil)\nOK\n"
    lab.leader().kill()
    leader = lab.leader()
    assert lab.commands(leader, "GET k").stdout == "v\n"
    remaining_ms = re.findall(r"to S\d: RequestVote.* -> yes \(term \d+, note (\d+)\)", leader.log)[-1]
    waited_ms = re.findall(r"commits for the first time, (\d+) ms", leader.log)[-1]
    assert int(remaining_ms) > 400
    assert int(waited_ms) > int(remaining_ms) / 2


@slow_test
def test_config_ini_of_the_current_directory_is_read(new_lab):
    lab = new_lab(SOLUTION.replace("self.sessions = {}", "raise ValueError(self.lease_duration, self.clock_drift)"))
    (lab.directory / "config.ini").write_text("LEASE_DURATION = 2.5\nCLOCK_DRIFT = 0.2\n")
    assert (
        "ValueError: (2500, 0.2)" in run([*CLIENT, "lab", "run", "mine.py", "1", *lab.founders], lab.directory).stderr
    )


@slow_test
@pytest.mark.parametrize("source", [CORRECT["voters_refuse"], extended(ONE_PAGE)], ids=["refusing", "empty_handlers"])
def test_other_solution_serves(new_lab, source):
    lab = new_lab(source)
    lab.start_with_fixed_leader()
    assert lab.commands(lab[3], *["SET k 1", "SET k 2"] * 4, "GET k").stdout == "OK\n" * 8 + "2\n"


@slow_test
def test_nodes_of_the_first_part_and_with_another_lease_are_refused(new_lab):
    lab = new_lab(ONE_PAGE)
    lab[1].start()
    (lab.directory / "mine.py").write_text(SOLUTION)
    lab[2].start()
    lab.configure({"ELECTION_TIMEOUT": 1, "LEASE_DURATION": 2})
    lab[3].start()
    for peer in (1, 2):
        wait_until(lambda peer=peer: re.search(f"to S{peer}: .* another LEASE_DURATION", lab[3].log), "S3 is refused")
    assert not any("from S" in node.log for node in lab.nodes)
    lab.kill()
    assert "the lab's other part" in refusal(lab, 1, *lab.founders, "--data-dir", lab[1].data_dir)
    (lab[2].data_dir / "lab-state.json").write_text('{"log": [[0, null]]}')
    assert "is damaged" in refusal(lab, 2, *lab.founders, "--data-dir", lab[2].data_dir)
