"""Real nodes compare their states, and check their files."""

import os
import sys
from dataclasses import replace

import grpc

from raftkv.core.storage.segment_format import (
    HEADER_BYTES,
    decode_entries,
    decode_frame,
    decode_segment_header,
    encode_frame,
)
from raftkv.tools.datadir.restore import read_backup
from raftkv.tools.doctor.diagnosis import diagnose
from raftkv.tools.doctor.view import examine_cluster
from raftkv.wire.raft_pb2 import BackupRequest
from raftkv.wire.raft_pb2_grpc import RaftNodeStub
from tests.processes.test_catching_up import SMALL, wait_compacted, write
from tests.support.long_tests import slow_test
from tests.support.processes import run, unexpected_in, wait_until
from tests.support.settings import STEADY

TIMEOUT_S = 40


def falsify(node, old, new):
    """Replace a value in the log of a stopped node, with the right checksums: as if another leader had written it."""
    path = max(node.data_dir.glob("log-*"))
    data = bytearray(path.read_bytes())
    segment, offset = decode_segment_header(bytes(data), ""), HEADER_BYTES
    assert old in data
    while frame := decode_frame(bytes(data), segment, offset, offset):
        entries = [replace(entry, payload=entry.payload.replace(old, new)) for entry in decode_entries(*frame)]
        _, encoded = encode_frame(segment, offset, frame[0].batch, frame[0].commit_index, entries)
        data[offset : offset + len(encoded)] = encoded
        offset += len(encoded)
    path.write_bytes(data)


def diverged(make_cluster, size):
    """A running cluster in which node 2 has another value than the others."""
    cluster = make_cluster(size=size)
    cluster.start()
    cluster.leader()
    with cluster.client() as client:
        client.set("k", "first value")
    cluster.wait_caught_up()
    cluster.kill([cluster[2]])
    falsify(cluster[2], b"first value", b"other value")
    cluster[2].start(wait=False)
    return cluster


def findings(cluster):
    with cluster.client() as client:
        return {finding.name: [*finding.members] for finding in diagnose(client).findings}


def flip(path):
    with open(path, "r+b") as file:
        offset = path.stat().st_size // 2
        os.pwrite(file.fileno(), bytes([os.pread(file.fileno(), 1, offset)[0] ^ 1]), offset)


@slow_test
def test_member_that_differs_stops_keeps_its_data_and_does_not_start_again(make_cluster):
    cluster = diverged(make_cluster, 3)
    node = cluster[2]
    assert node.wait(TIMEOUT_S).status == 1
    line = node.log.splitlines()[-1]
    assert "differs from the majority's" in line
    assert not unexpected_in(node.log)
    wait_until(lambda: findings(cluster).get("state_differs") == [2], "DOCTOR names the member", TIMEOUT_S)

    files = {path: path.read_bytes() for path in node.data_dir.iterdir()}
    node.start(wait=False)
    assert node.wait(TIMEOUT_S).status == 1
    assert "ready" not in node.output
    assert node.log.partition(f"{node.data_dir}: ")[2].strip() == line.partition(f"{node.data_dir}: ")[2]
    assert {path: path.read_bytes() for path in node.data_dir.iterdir()} == files

    command = line.split("`")[1].split()
    assert "other value" in run([sys.executable, "-m", *command], cluster.directory).stdout
    with cluster.client(TIMEOUT_S) as client:
        assert client.get("k") == b"first value"


@slow_test
def test_two_members_that_differ_raise_the_alarm(make_cluster):
    cluster = diverged(make_cluster, 2)
    wait_until(lambda: {"alarm", "state_disputed"} <= findings(cluster).keys(), "CORRUPT is raised", TIMEOUT_S)
    assert all(node.exit_status is None for node in cluster.nodes)


@slow_test
def test_leader_with_a_damaged_snapshot_sends_a_new_one_and_blames_its_own_file(make_cluster):
    cluster = make_cluster(size=3, settings={**SMALL, **STEADY})
    cluster.start()
    leader, other, away = cluster.leader_first()
    cluster.kill([away])
    with cluster.client() as client:
        write(client, 300)
        wait_compacted(cluster, [leader, other])
        client.backup(cluster.directory / "backup")  # so that no save is in progress
    leader = cluster.leader()
    wait_until(lambda: len([*leader.data_dir.glob("snapshot-*")]) == 1, "old snapshots are deleted")
    [path] = leader.data_dir.glob("snapshot-*")
    flip(path)
    away.start()
    cluster.wait_caught_up(TIMEOUT_S)
    assert f"{path}: damaged" in leader.log
    assert "damaged" not in away.log


def test_backup_is_not_made_of_a_damaged_snapshot(make_cluster):
    cluster = make_cluster(size=1)
    cluster.start()
    cluster.leader()
    with cluster.client() as client:
        write(client, 10)
        client.backup(cluster.directory / "first")
        flip(next(cluster[1].data_dir.glob("snapshot-*")))
        with grpc.insecure_channel(cluster[1].address) as channel:  # the library would try again
            replies = RaftNodeStub(channel).Backup(BackupRequest(), timeout=TIMEOUT_S)
            (cluster.directory / "second").write_bytes(b"".join(reply.data for reply in replies))
    assert len(read_backup(str(cluster.directory / "second"), print).state.records) == 10
    assert len([*cluster[1].data_dir.glob("damaged-1/snapshot-*")]) == 1


@slow_test
def test_node_finds_a_missing_segment_in_the_background_and_loses_nothing(make_cluster):
    cluster = make_cluster(size=1, settings={"FILE_CHECK_INTERVAL": 1})
    cluster.start()
    cluster.leader()
    with cluster.client() as client:
        client.set("k", "v")
    max(cluster[1].data_dir.glob("log-*")).unlink()
    wait_until(lambda: "has written it again" in cluster[1].log, "the segment is saved again", TIMEOUT_S)
    cluster.kill()
    cluster.start()
    with cluster.client() as client:
        assert client.get("k") == b"v"


@slow_test
def test_members_compare_regularly_and_find_nothing_in_a_healthy_cluster(make_cluster):
    cluster = make_cluster(size=3, settings={**SMALL, "STATE_CHECK_INTERVAL": 1, "FILE_CHECK_INTERVAL": 1})
    cluster.start()
    cluster.leader()
    agreed = set()

    def writes_until_agreed():
        write(client, 5, "v" * 20)
        for member in examine_cluster(client).members:
            assert not member.metric("raftkv_damaged_files_total")
            agreed.add(member.metric("raftkv_state_agreed_index"))
        return len(agreed - {0}) >= 3

    with cluster.client() as client:
        write(client, 300)
        wait_until(writes_until_agreed, "three comparisons have succeeded", TIMEOUT_S)
    assert all(node.exit_status is None and "differ" not in node.log for node in cluster.nodes)
