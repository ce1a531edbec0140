"""`Client.backup` when a member sends wrong or incomplete data: the error, and the files that remain."""

import asyncio
import errno
import os
import threading
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path
from typing import NoReturn

import google_crc32c
import grpc
import pytest

from raftkv.client import backup_file
from raftkv.client.async_client import AsyncClient
from raftkv.client.backup_file import BackupInfo
from raftkv.client.client import Client, Error, NotApplied, OutcomeUnknown
from raftkv.core.state.snapshot_format import encode
from raftkv.core.storage.disk import OsDisk, disk_errors
from raftkv.core.storage.snapshot_file import SnapshotFile
from raftkv.wire.raft_pb2 import BackupReply
from tests.modules.client.timeouts import times_out
from tests.support.fake_cluster import Context, FakeCluster, FakeMember
from tests.support.processes import wait_until


def content(cluster: FakeCluster) -> bytes:
    """Of a snapshot of the fake's state."""
    with cluster.lock:
        state = cluster.machine.freeze()
        data = b"".join(encode(state, b""))
        cluster.machine.thaw()
        cluster.machine.merge(1000)
    return data


def pieces(data: bytes, length: int = 100) -> Iterator[BackupReply]:
    yield BackupReply()
    yield BackupReply(size=len(data))
    for offset in range(0, len(data), length):
        piece = data[offset : offset + length]
        yield BackupReply(offset=offset, data=piece, data_checksum=google_crc32c.value(piece))


def failure(client: Client, path: Path) -> Error:
    with pytest.raises(NotApplied) as caught:
        client.backup(path)
    assert "no backup was made" in str(caught.value)
    assert not any(path.parent.iterdir()), "nothing is left"
    return caught.value


@pytest.fixture
def path(tmp_path: Path) -> Path:
    return tmp_path / "backup"


def test_backup_file_holds_what_the_leader_sent_and_progress_is_reported(
    cluster: FakeCluster, client: Client, path: Path
) -> None:
    client.set("key", "value")
    data = content(cluster)
    cluster.next_backup = lambda member, context: pieces(data)
    told: list[tuple[int, int]] = []
    made = client.backup(path, lambda done, size: told.append((done, size)))
    assert path.read_bytes() == data
    assert path.stat().st_mode & 0o777 == 0o600
    assert (made.size, made.keys, made.cluster_id) == (len(data), 1, b"c" * 16)
    assert made.last_index == cluster.machine.applied_index
    assert (told[0], told[-1]) == ((0, 0), (len(data), len(data)))
    assert [p.name for p in path.parent.iterdir()] == ["backup"]


def test_backup_asks_another_leader_if_the_first_has_sent_nothing(
    cluster: FakeCluster, client: Client, path: Path
) -> None:
    data = content(cluster)

    def only_two(member: FakeMember, context: Context) -> Iterator[BackupReply]:
        if member.id == 1:
            cluster.elect(2)
            context.abort(grpc.StatusCode.FAILED_PRECONDITION, "does not lead")
        yield from pieces(data)

    cluster.next_backup = only_two
    client.backup(path)
    assert (cluster.members[1].backups, cluster.members[2].backups) == (1, 1)


def test_backup_that_the_leader_breaks_off_leaves_no_file(cluster: FakeCluster, client: Client, path: Path) -> None:
    data = content(cluster)

    def break_off(member: FakeMember, context: Context) -> Iterator[BackupReply]:
        for reply in pieces(data):
            yield reply
            if reply.offset:
                context.abort(grpc.StatusCode.UNAVAILABLE, "gone")

    cluster.next_backup = break_off
    assert failure(client, path).code == "UNAVAILABLE"


@pytest.mark.parametrize(("missing", "says"), [(1, "only "), (2, "what came at byte "), (3, "what came at byte ")])
def test_missing_piece_of_a_backup_is_noticed_at_once(
    cluster: FakeCluster, client: Client, path: Path, missing: int, says: str
) -> None:
    replies = [*pieces(content(cluster))]
    del replies[-missing]
    cluster.next_backup = lambda member, context: iter(replies)
    error = failure(client, path)
    assert error.code == "DATA_LOSS"
    assert str(error).startswith(says)


@pytest.mark.parametrize("length", [1, 7, 1 << 20])
def test_pieces_of_a_backup_may_end_anywhere(cluster: FakeCluster, client: Client, path: Path, length: int) -> None:
    client.set("key", "value")
    data = content(cluster)
    cluster.next_backup = lambda member, context: pieces(data, length)
    assert client.backup(path).keys == 1
    assert path.read_bytes() == data


def test_piece_beyond_the_size_of_a_backup_is_refused(cluster: FakeCluster, client: Client, path: Path) -> None:
    data = content(cluster)
    replies = [*pieces(data + b"more", len(data))]
    replies[1].size = len(data)
    cluster.next_backup = lambda member, context: iter(replies)
    assert failure(client, path).code == "DATA_LOSS"


def test_backup_without_a_size_is_refused(cluster: FakeCluster, client: Client, path: Path) -> None:
    cluster.next_backup = lambda member, context: iter([BackupReply()])
    error = failure(client, path)
    assert error.code == "DATA_LOSS"
    assert str(error).startswith("the leader has not sent the size of the backup; ")


def test_flipped_bit_in_a_backup_is_noticed(cluster: FakeCluster, client: Client, path: Path) -> None:
    replies = [*pieces(content(cluster))]
    replies[2].data = bytes([replies[2].data[0] ^ 1]) + replies[2].data[1:]
    cluster.next_backup = lambda member, context: iter(replies)
    assert "at byte 0 is damaged" in str(failure(client, path))


def test_damaged_snapshot_is_no_backup(cluster: FakeCluster, client: Client, path: Path) -> None:
    data = bytearray(content(cluster))
    data[-3] ^= 1
    cluster.next_backup = lambda member, context: pieces(bytes(data))
    error = failure(client, path)
    assert error.code == "DATA_LOSS"
    assert "damaged at byte" in str(error)


def test_bytes_after_the_end_of_a_snapshot_are_damage(cluster: FakeCluster, client: Client, path: Path) -> None:
    data = content(cluster)
    cluster.next_backup = lambda member, context: pieces(data + b"more")
    error = failure(client, path)
    assert error.code == "DATA_LOSS"
    assert f"damaged at byte {len(data)}: the snapshot ends here, and 4 bytes follow" in str(error)


def test_short_timeout_does_not_end_a_backup_while_the_leader_saves_its_state(cluster: FakeCluster, path: Path) -> None:
    data = content(cluster)

    def save_slowly(member: FakeMember, context: Context) -> Iterator[BackupReply]:
        cluster.released.wait(0.7)
        yield from pieces(data)

    cluster.next_backup = save_slowly
    with Client(cluster.addresses, timeout=0.5) as client:
        while not cluster.leader.backups:
            with suppress(NotApplied):  # the search for the leader has only the short timeout
                client.backup(path)
    assert path.stat().st_size == len(data)


def test_backup_fails_if_nothing_comes_for_the_timeout(
    cluster: FakeCluster, path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    data = content(cluster)

    def fall_silent(member: FakeMember, context: Context) -> Iterator[BackupReply]:
        yield next(pieces(data))
        cluster.released.wait(30)

    cluster.next_backup = fall_silent
    monkeypatch.setattr(backup_file, "_MIN_SILENCE_S", 0.1)
    with Client(cluster.addresses, timeout=0.5) as client:
        error = times_out(lambda: client.backup(path), "nothing has come for 0.5 s; no backup was made")
    assert error.code == "DEADLINE_EXCEEDED"
    assert not any(path.parent.iterdir())


def test_close_ends_a_backup(cluster: FakeCluster, client: Client, path: Path) -> None:
    begun = threading.Event()

    def wait(member: FakeMember, context: Context) -> Iterator[BackupReply]:
        yield BackupReply()
        begun.set()
        cluster.released.wait(30)

    cluster.next_backup = wait

    def close() -> None:
        begun.wait(10)
        client.close()

    closer = threading.Thread(target=close)
    closer.start()
    assert failure(client, path).code == "CANCELLED"
    closer.join()


def test_backup_without_a_leader_fails(cluster: FakeCluster, path: Path) -> None:
    cluster.elect(0)
    with Client(cluster.addresses, timeout=0.3) as client:
        error = times_out(lambda: client.backup(path), r"none leads \(gave up after 0.3 s\); no backup was made$")
    assert error.code == "UNAVAILABLE"
    assert not any(path.parent.iterdir())


def test_backup_does_not_replace_a_file(client: Client, path: Path) -> None:
    path.write_text("the only copy")
    with pytest.raises(ValueError, match="exists already"):
        client.backup(path)
    assert path.read_text() == "the only copy"


def test_backup_does_not_replace_a_file_that_appeared_meanwhile(
    cluster: FakeCluster, client: Client, path: Path
) -> None:
    data = content(cluster)
    cluster.next_backup = lambda member, context: pieces(data)
    with pytest.raises(ValueError, match="exists already"):
        client.backup(path, lambda done, size: path.write_text("the only copy") and None)
    assert path.read_text() == "the only copy"
    assert [p.name for p in path.parent.iterdir()] == ["backup"]


def test_backup_whose_name_may_not_be_durable_is_kept_and_its_descriptor_closed_once(
    cluster: FakeCluster, client: Client, path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    opened: list[int] = []

    def fail(disk: OsDisk, directory: str) -> NoReturn:
        opened.extend(os.open(os.devnull, os.O_RDONLY) for _ in range(10))  # one of them gets the file's descriptor
        raise OSError(errno.EIO, "Input/output error")

    data = content(cluster)
    cluster.next_backup = lambda member, context: pieces(data)
    monkeypatch.setattr(OsDisk, "sync_directory", fail)
    with pytest.raises(OutcomeUnknown, match="Input/output error; the backup is complete"):
        client.backup(path)
    assert path.read_bytes() == data
    for descriptor in opened:
        os.close(descriptor)  # fails if the client has closed it


def test_second_backup_to_the_same_file_is_refused_while_the_first_is_written(
    cluster: FakeCluster, client: Client, path: Path
) -> None:
    client.set("key", "value")
    data, refusals = content(cluster), []

    def second(done: int, size: int) -> None:
        if done and not refusals:
            with Client(cluster.addresses) as other, pytest.raises(NotApplied, match="another client") as refused:
                other.backup(path)
            refusals.append(refused.value.code)

    cluster.next_backup = lambda member, context: pieces(data)
    client.backup(path, second)
    assert refusals == ["FAILED_PRECONDITION"]
    assert path.read_bytes() == data


def test_backup_names_a_place_that_can_not_be_written_to(client: Client, path: Path, tmp_path: Path) -> None:
    (tmp_path / "file").touch()
    for directory in (tmp_path / "missing", tmp_path / "file"):
        with pytest.raises(ValueError, match=f"{directory} is no directory: make it") as caught:
            client.backup(directory / "backup")
        assert isinstance(caught.value, NotApplied)
        assert caught.value.code == "INVALID_ARGUMENT", "nothing is lost"
    Path(f"{path}.part").mkdir()
    with pytest.raises(NotApplied, match=r"\.part: Is a directory; no backup was made") as refused:
        client.backup(path)
    assert refused.value.code == "FAILED_PRECONDITION", "nor is anything damaged"


def test_full_disk_is_not_reported_as_damage(
    cluster: FakeCluster, client: Client, path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    def no_space(file: object, data: bytes) -> NoReturn:
        with disk_errors(str(path)):
            raise OSError(errno.ENOSPC, "No space left on device")

    data = content(cluster)
    cluster.next_backup = lambda member, context: pieces(data)
    monkeypatch.setattr(SnapshotFile, "write", no_space)
    error = failure(client, path)
    assert error.code == "FAILED_PRECONDITION"
    assert "No space left on device" in str(error)


def test_path_of_another_type_is_refused(client: Client) -> None:
    with pytest.raises(TypeError, match="path must be str or a path, not int"):
        client.backup(7)  # type: ignore[arg-type]


# ---- asyncio ---------------------------------------------------------------------------------------------------------


def test_asyncio_makes_the_same_backup_and_reports_progress_in_the_loop(cluster: FakeCluster, path: Path) -> None:
    data = content(cluster)
    cluster.next_backup = lambda member, context: pieces(data)
    told: list[tuple[int, int]] = []

    async def run() -> BackupInfo:
        here = threading.get_ident()

        def progress(done: int, size: int) -> None:
            assert threading.get_ident() == here
            told.append((done, size))

        async with AsyncClient(cluster.addresses) as client:
            return await client.backup(path, progress)

    assert asyncio.run(run()).size == len(data)
    assert path.read_bytes() == data
    assert (told[0], told[-1]) == ((0, 0), (len(data), len(data)))


def test_cancelled_task_leaves_no_backup(cluster: FakeCluster, path: Path) -> None:
    data, cancelled = content(cluster), threading.Event()

    def wait(member: FakeMember, context: Context) -> Iterator[BackupReply]:
        first, *rest = pieces(data)
        yield first
        cancelled.wait(30)
        yield from rest

    cluster.next_backup = wait

    async def run() -> None:
        begun = asyncio.Event()
        async with AsyncClient(cluster.addresses) as client:
            task = asyncio.create_task(client.backup(path, lambda done, size: begun.set()))
            await begun.wait()
            task.cancel()
            with pytest.raises(asyncio.CancelledError):
                await task
            cancelled.set()

    asyncio.run(run())
    wait_until(lambda: not any(path.parent.iterdir()), "the thread that made the backup has deleted it")
