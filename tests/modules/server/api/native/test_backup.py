"""Backups of a running cluster."""

import threading
from collections.abc import Iterator
from functools import partial
from pathlib import Path
from typing import Any

import grpc
import pytest

from raftkv.client.backup_file import BackupInfo
from raftkv.client.client import Client
from raftkv.client.errors import NotApplied
from raftkv.core.state.machine import StateMachine
from raftkv.core.state.snapshot_format import decode
from raftkv.core.storage.disk import OS_DISK
from raftkv.core.storage.snapshot_file import SnapshotFile
from raftkv.server.api.native.backup import MAX_BACKUPS
from raftkv.wire import raft_pb2 as wire
from tests.support.fake_host import fake_node
from tests.support.long_tests import slow_test
from tests.support.nodes import STEADY, Members
from tests.support.processes import wait_until


@pytest.fixture
def members(tmp_path: Path) -> Iterator[Members]:
    members = Members(tmp_path / "cluster", 3, STEADY)
    yield members
    members.close()
    assert not any(members.failures.values())


def restored(path: Path) -> StateMachine:
    machine = StateMachine()
    machine.restore(decode(SnapshotFile.open(OS_DISK, str(path)))[1])
    return machine


@slow_test
def test_backup_has_every_write_that_was_acknowledged_before_it(members: Members, tmp_path: Path) -> None:
    members.start()
    leader = members.elect(1)
    stop = threading.Event()
    acknowledged: list[int] = [0]

    def write() -> None:
        with Client(members.addresses.values()) as writer:
            while not stop.is_set():
                writer.set("count", str(acknowledged[0] + 1))
                acknowledged[0] += 1

    thread = threading.Thread(target=write)
    thread.start()
    with Client(members.addresses.values()) as client:
        for round in range(3):
            enough = acknowledged[0] + 20
            wait_until(partial(lambda enough: acknowledged[0] > enough, enough), "writes go on")
            before = acknowledged[0]
            made = client.backup(tmp_path / f"backup-{round}")
            machine = restored(tmp_path / f"backup-{round}")
            assert before <= int(machine.get(b"count") or 0)
            assert (made.last_index, made.keys) == (machine.applied_index, 1)
            assert made.cluster_id == leader.host.membership.cluster_id
    stop.set()
    thread.join()
    members.wait_until_equal()


def test_two_backups_without_a_write_between_them_are_equal(members: Members, tmp_path: Path) -> None:
    members.start()
    members.elect(1)
    with Client(members.addresses.values()) as client:
        client.set("key", "value")
        first, second = (client.backup(tmp_path / name) for name in ("one", "two"))
    assert isinstance(first, BackupInfo)
    assert first == second
    assert (tmp_path / "one").read_bytes() == (tmp_path / "two").read_bytes()


def test_client_is_told_how_far_the_leader_has_saved(
    members: Members, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    told, reports, finish = threading.Event(), list[tuple[int, int]](), SnapshotFile.finish
    monkeypatch.setattr("raftkv.server.api.native.backup._KEEPALIVE", 0.01)
    monkeypatch.setattr(SnapshotFile, "finish", lambda file: told.wait(30) and finish(file))

    def saving(done: int, size: int) -> None:
        reports.append((done, size))
        if done > 500_000:
            told.set()

    members.start()
    members.elect(1)
    with Client(members.addresses.values()) as client:
        client.set("key", bytes(500_000))
        made = client.backup(tmp_path / "backup", saving=saving)
    assert 500_000 < reports[-1][0] <= reports[-1][1] <= made.size


def test_client_is_told_what_to_do_if_the_leader_needs_the_space_of_its_backup(
    members: Members, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    read = SnapshotFile.read

    def revoke_after_first_piece(file: SnapshotFile, offset: int, length: int) -> bytes:
        if offset:
            file.revoke()
        return read(file, offset, length)

    members.start()
    members.elect(1)
    with Client(members.addresses.values()) as client:
        client.set("key", bytes(500_000))
        monkeypatch.setattr(SnapshotFile, "read", revoke_after_first_piece)
        with pytest.raises(NotApplied, match=r"add disk space, or try again.*; no backup was made$"):
            client.backup(tmp_path / "backup")
    assert not list(tmp_path.glob("backup*"))


def test_follower_refuses_a_backup(members: Members) -> None:
    members.start()
    members.elect(1)
    with grpc.insecure_channel(members.addresses[2]) as channel:
        call: Any = channel.unary_stream(
            "/RaftNode/Backup", wire.BackupRequest.SerializeToString, wire.BackupReply.FromString
        )
        with pytest.raises(grpc.RpcError) as caught:
            next(call(wire.BackupRequest(), timeout=10))
    assert caught.value.code() is grpc.StatusCode.FAILED_PRECONDITION


def test_number_of_backups_is_limited_until_one_is_cancelled(monkeypatch: pytest.MonkeyPatch) -> None:
    """The backups never end here, because no snapshot is saved."""
    monkeypatch.setattr("raftkv.server.api.native.backup._KEEPALIVE", 0.05)
    with fake_node() as node:
        begin: Any = node.channel.unary_stream(
            "/RaftNode/Backup", wire.BackupRequest.SerializeToString, wire.BackupReply.FromString
        )
        calls = [begin(wire.BackupRequest(), timeout=30) for _ in range(MAX_BACKUPS)]
        assert [next(call) for call in calls] == [wire.BackupReply()] * MAX_BACKUPS, "the first keepalive"
        with pytest.raises(grpc.RpcError) as caught:
            next(begin(wire.BackupRequest(), timeout=30))
        assert caught.value.code() is grpc.StatusCode.RESOURCE_EXHAUSTED
        calls[0].cancel()

        def can_begin() -> bool:
            try:
                return next(begin(wire.BackupRequest(), timeout=30)) is not None
            except grpc.RpcError:
                return False

        wait_until(can_begin, "there is capacity")
        assert not node.bugs
