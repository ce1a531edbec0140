"""Creates new data directories from a backup, or from the data directory of a surviving member."""

import bz2
import gzip
import lzma
import os
import re
import shutil
import socket
import threading
from concurrent.futures import ThreadPoolExecutor
from dataclasses import replace
from pathlib import Path
from typing import NoReturn

import pytest

from raftkv.common.protocol.operations import Batch, Status, encode_batch
from raftkv.common.protocol.requests import RequestKind, request_operation
from raftkv.common.rpc.errors import RpcError
from raftkv.core.raft.configuration import decode_configuration
from raftkv.core.raft.types import EntryKind, HardState
from raftkv.core.replica.saving import load_snapshot
from raftkv.core.state.auth.auth import Auth, AuthRole, User
from raftkv.core.state.etcd import responses
from raftkv.core.state.etcd.ranges import require_readable
from raftkv.core.state.machine import StateMachine
from raftkv.core.state.snapshot_format import decode, encode
from raftkv.core.state.term_settings import encode_settings
from raftkv.core.storage import Storage
from raftkv.core.storage.data_directory import read_identity
from raftkv.core.storage.disk import OsDisk
from raftkv.core.storage.interface import StorageError
from raftkv.server.node.loading import recover
from raftkv.tools.console.program import Failed
from raftkv.tools.datadir import restore
from raftkv.tools.datadir.main import CONFIRMATION, main
from raftkv.tools.datadir.restore import UNFINISHED, make_directory, read_survivor
from raftkv.wire.etcd import rpc_pb2 as rpc
from raftkv.wire.etcd.rpc_pb2 import LeaseGrantRequest
from tests.support.machines import digest_of, record_of
from tests.support.processes import free_addresses
from tests.support.request_machine import Machine
from tests.support.state_driver import SETTINGS, Driver, set_

MEMBERS = {1: "127.0.0.1:50051", 2: "127.0.0.1:50052", 3: "127.0.0.1:50053"}
NEW_MEMBERS = {1: "127.0.0.1:60051", 2: "127.0.0.1:60052", 3: "127.0.0.1:60053"}
ADDRESSES = [*NEW_MEMBERS.values()]
SAMPLES = Path(__file__).parents[2] / "core/storage/samples"


class Admin:
    """The program, run in a directory of its own."""

    def __init__(self, capsys: pytest.CaptureFixture[str]):
        self._capsys = capsys

    def done(self, *arguments: str) -> str:
        status = main(arguments)
        captured = self._capsys.readouterr()
        assert (status, captured.err) == (0, "")
        return captured.out

    def refused(self, *arguments: str, status: int = 1) -> str:
        assert main(arguments) == status
        captured = self._capsys.readouterr()
        assert captured.out == ""
        assert captured.err.count("\n") == 1
        assert captured.err.startswith("raftkv: ")
        return captured.err


@pytest.fixture
def admin(capsys: pytest.CaptureFixture[str], tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Admin:
    monkeypatch.chdir(tmp_path)
    return Admin(capsys)


@pytest.fixture
def driver() -> Driver:
    driver = Driver()
    driver.time_ms = 5000
    session = driver.open_session()
    for n in range(10):
        driver.batch(set_(b"key-%d" % n, b"v" * n, sequence=n + 1), session=session, lowest_pending=n + 1)
    return driver


@pytest.fixture
def backup(driver: Driver, tmp_path: Path) -> Path:
    path = tmp_path / "backup"
    path.write_bytes(b"".join(encode(driver.machine.freeze(), b"")))
    driver.machine.thaw()
    driver.machine.merge(100)
    return path


def survivor(directory: Path, driver: Driver, commit_index: int):
    """The directory of member 2, which has all of the log."""
    storage = Storage(directory, member_id=2, members=MEMBERS)
    storage.persist(HardState(7, voted_for=3, longest_promise_ms=900), driver.log[:-1], commit_index)
    storage.persist(None, driver.log[-1:], commit_index)
    storage.change_identity(replace(storage.identity, cluster_id=SETTINGS.cluster_id))
    storage.close()


def opened(directory: Path | str, member_id: int, members: dict[int, str]) -> tuple[Storage, StateMachine]:
    storage = Storage(directory, member_id=member_id, members=members)
    machine = recover(storage, lambda done, total: None)
    storage.close()
    return storage, machine


def records_of(machine: StateMachine) -> dict[bytes, object]:
    return {key: record_of(machine, key) for key in machine.all_keys()}


def cluster_id_in(output: str) -> str:
    return output.partition("new cluster ")[2][:32]


def options_in(output: str) -> list[str]:
    """The options that the first member's restore prints for the others."""
    return re.findall(r"--cluster-id \w+ --bump-revision \d+", output)[0].split()


def contents(directory: Path) -> dict[str, bytes]:
    return {path.name: path.read_bytes() for path in directory.iterdir()}


# ---- restore ---------------------------------------------------------------------------------------------------------


def test_restore_makes_members_of_a_new_cluster_with_the_old_state(admin: Admin, backup: Path, driver: Driver):
    output = admin.done("restore", "backup", "1", *ADDRESSES)
    cluster_id = cluster_id_in(output)
    for member in (2, 3):
        admin.done("restore", "backup", str(member), *ADDRESSES, *options_in(output))
    digests = set()
    incarnations = set()
    for member in NEW_MEMBERS:
        storage, machine = opened(f"data/node-{member}", member, NEW_MEMBERS)
        assert records_of(machine) == records_of(driver.machine)
        assert machine.revision == machine.history.compacted >= driver.machine.revision + 10**9
        assert machine.cluster_id == storage.identity.cluster_id == bytes.fromhex(cluster_id) != SETTINGS.cluster_id
        assert storage.hard_state == HardState(driver.term)
        assert storage.last_index() == storage.previous().index == driver.machine.applied_index
        assert storage.snapshot is not None
        assert storage.snapshot.time_ms == 5000, "log time goes on from there"
        configuration = decode_configuration(storage.snapshot.configuration)
        assert (configuration.voters, configuration.addresses) == (frozenset(NEW_MEMBERS), NEW_MEMBERS)
        digests.add(digest_of(machine))
        incarnations.add(storage.identity.incarnation)
    assert len(digests) == 1
    assert len(incarnations) == 3


def test_restored_cluster_may_begin_after_all_revisions_of_the_old_one(admin: Admin, backup: Path, driver: Driver):
    """So a watch that continues at an old revision fails, instead of waiting until the new cluster reaches it."""
    output = admin.done("restore", "backup", "1", *ADDRESSES, "--bump-revision", "5000")
    [second, _] = [line.split()[1:] for line in output.splitlines() if line.startswith("  raftkv ")]
    admin.done(*second)
    machines = [opened(f"data/node-{member}", member, NEW_MEMBERS)[1] for member in (1, 2)]
    assert digest_of(machines[0]) == digest_of(machines[1])
    assert machines[0].revision == driver.machine.revision + 5000
    assert records_of(machines[0]) == records_of(driver.machine)
    require_readable(machines[0], machines[0].revision)
    with pytest.raises(RpcError, match="compacted"):
        require_readable(machines[0], machines[0].revision - 1)
    second[second.index("5000")] = "6000"
    assert "the same --bump-revision" in admin.refused(*second, "--data-dir", "new")


def test_bump_of_0_keeps_the_revision_and_the_history(admin: Admin, backup: Path, driver: Driver):
    output = admin.done("restore", "backup", "1", *ADDRESSES, "--bump-revision", "0")
    admin.done("restore", "backup", "2", *ADDRESSES, *options_in(output))
    for member in 1, 2:
        machine = opened(f"data/node-{member}", member, NEW_MEMBERS)[1]
        assert machine.revision == driver.machine.revision
        assert machine.history.compacted == driver.machine.history.compacted


def test_second_restore_of_a_backup_begins_above_the_first(admin: Admin, backup: Path, monkeypatch):
    revisions = []
    for seconds in 2e9, 2e9 + 1:
        monkeypatch.setattr("time.time", lambda seconds=seconds: seconds)
        admin.done("restore", "backup", "1", *ADDRESSES, "--data-dir", str(seconds))
        revisions.append(opened(str(seconds), 1, NEW_MEMBERS)[1].revision)
    assert revisions[1] == revisions[0] + 10**6


def test_cluster_id_is_refused_without_the_bump(admin: Admin, backup: Path):
    cluster_id = cluster_id_in(admin.done("restore", "backup", "1", *ADDRESSES))
    error = admin.refused("restore", "backup", "2", *ADDRESSES, "--cluster-id", cluster_id, status=2)
    assert "--cluster-id needs --bump-revision" in error
    assert not Path("data/node-2").exists()


def test_restored_cluster_has_the_users(admin: Admin, driver: Driver, tmp_path: Path):
    auth = Auth(True, 5, b"key", {"root": User(b"hash", frozenset({"root"}))}, {"r": AuthRole({(b"a", b""): 1})})
    driver.machine.auth = auth
    (tmp_path / "backup").write_bytes(b"".join(encode(driver.machine.freeze(), b"")))
    admin.done("restore", "backup", "1", *ADDRESSES)
    restored = opened("data/node-1", 1, NEW_MEMBERS)[1].auth
    assert restored == replace(auth, token_key=restored.token_key)


def test_restored_cluster_has_no_old_sessions(admin: Admin, backup: Path, driver: Driver):
    admin.done("restore", "backup", "1", *ADDRESSES)
    restored = Driver()
    restored.machine = opened("data/node-1", 1, NEW_MEMBERS)[1]
    restored.log = list(driver.log)
    [session] = driver.machine._sessions
    repeated = encode_batch(Batch([set_(b"key-9", b"again", sequence=10)], session, 10))
    [result] = restored.apply(EntryKind.BATCH, repeated)
    assert result.status.name == "SESSION_UNKNOWN"


def test_restored_leases_have_their_full_time(admin: Admin, tmp_path: Path):
    """The old cluster may have renewed them after the backup."""
    machine = Machine()
    machine.run(request_operation(RequestKind.LEASE_GRANT, LeaseGrantRequest(ID=7, TTL=60)))
    for time_ms in 1000, 50_000:
        machine.enter(EntryKind.RENEWALS, b"", time_ms)
    (tmp_path / "backup").write_bytes(b"".join(encode(machine.freeze(), b"")))
    admin.done("restore", "backup", "1", *ADDRESSES)
    restored = opened("data/node-1", 1, NEW_MEMBERS)[1]
    assert (machine.leases[7].renewed_ms, restored.leases[7].renewed_ms, restored.time_ms) == (1000, 50_000, 50_000)


def test_name_that_is_not_utf8_is_printed_as_it_is(backup: Path, tmp_path: Path, capsysbinary):
    directory = os.fsencode(tmp_path) + b"/gr\xf6\xdfe"
    assert main(["restore", str(backup), "1", ADDRESSES[0], "--data-dir", os.fsdecode(directory)]) == 0
    assert b"--data-dir '" + directory + b"'\n" in capsysbinary.readouterr().out


def test_ctrl_c_ends_a_restore_without_a_traceback(backup: Path, tmp_path: Path, monkeypatch: pytest.MonkeyPatch):
    def interrupted(*arguments: object) -> NoReturn:
        raise KeyboardInterrupt

    monkeypatch.setattr("raftkv.tools.datadir.backup_source.read_backup", interrupted)
    assert main(["restore", str(backup), "1", ADDRESSES[0], "--data-dir", str(tmp_path / "new")]) == 130


def test_printed_commands_restore_the_other_members(admin: Admin, backup: Path):
    output = admin.done("restore", "backup", "1", *ADDRESSES)
    commands = [line.split() for line in output.splitlines() if line.startswith("  raftkv restore")]
    assert [words[3] for words in commands] == ["2", "3"]
    for words in commands:
        assert "raftkv-node " + words[3] in admin.done(*words[1:])


@pytest.mark.parametrize(
    ("directory", "others"),
    [
        ("cluster-3/node-1", ["cluster-3/node-2", "cluster-3/node-3"]),
        ("v1/raft 1-1", ["'v1/raft 1-2'", "'v1/raft 1-3'"]),
        ("node-1/data", ["DIRECTORY"] * 2),
        ("node-10", ["DIRECTORY"] * 2),
    ],
)
def test_printed_commands_name_the_directories_of_the_other_members(
    admin: Admin, backup: Path, directory: str, others: list[str]
):
    """Without one, a member is restored into a directory that its node does not use, and starts empty."""
    output = admin.done("restore", "backup", "1", *ADDRESSES, "--data-dir", directory)
    commands = [line for line in output.splitlines() if line.startswith("  raftkv restore")]
    assert [command.partition(" --data-dir ")[2] for command in commands] == others


def test_cluster_id_is_refused_with_another_backup_or_list(admin: Admin, backup: Path, driver: Driver):
    options = options_in(admin.done("restore", "backup", "1", *ADDRESSES))
    driver.batch(set_(b"more", b""))
    Path("later").write_bytes(b"".join(encode(driver.machine.freeze(), b"")))
    others = ADDRESSES[:2]
    for arguments in (["later", "2", *ADDRESSES], ["backup", "2", *others]):
        error = admin.refused("restore", *arguments, *options)
        assert "made for another backup or for another list of members" in error
    assert not Path("data/node-2").exists()


def together(addresses: list[str], folder: str) -> list[bytes]:
    """Restore all members at the same time, the first one last. Returns their cluster ids."""
    members = range(len(addresses), 0, -1)
    commands = [["restore", "backup", str(m), *addresses, "--together", "--data-dir", f"{folder}/{m}"] for m in members]
    with ThreadPoolExecutor() as pool:
        assert [*pool.map(main, commands)] == [0] * len(addresses)
    return [read_identity(f"{folder}/{member}").cluster_id for member in members]


def test_members_restored_together_have_one_id_and_the_next_restore_has_another(admin: Admin, backup: Path):
    addresses = free_addresses(3)
    [first], [second] = {*together(addresses, "first")}, {*together(addresses, "second")}
    assert len({first, second, SETTINGS.cluster_id}) == 3


@pytest.mark.parametrize(("options", "lowest"), [([], 10**9), (["--bump-revision", "5000"], 5000)])
def test_members_restored_together_get_the_first_members_bump(admin: Admin, backup: Path, options, lowest):
    addresses = free_addresses(2)
    commands = [["restore", "backup", id, *addresses, "--together", *own] for id, own in (("1", options), ("2", []))]
    with ThreadPoolExecutor() as pool:
        assert [*pool.map(main, commands)] == [0, 0]
    first, second = (read_survivor(f"data/node-{member}").state.revision for member in (1, 2))
    assert first == second > lowest


def test_restore_together_works_where_the_own_name_is_a_loopback_address(admin: Admin, backup: Path, monkeypatch):
    resolve, machine = socket.getaddrinfo, threading.local()
    monkeypatch.setattr(socket, "getaddrinfo", lambda _, *rest, **more: resolve(machine.sees, *rest, **more))
    monkeypatch.setattr("raftkv.tools.datadir.id_exchange.EXCHANGE_TIMEOUT_S", 20)
    addresses = [address.replace("127.0.0.1", "kv.test") for address in free_addresses(2)]

    def restore(member: str, sees: str) -> int:
        machine.sees = sees
        return main(["restore", "backup", member, *addresses, "--together"])

    with ThreadPoolExecutor() as pool:
        assert [*pool.map(restore, "12", ["127.0.1.1", "127.0.0.1"])] == [0, 0]


def test_id_goes_only_to_members_with_the_same_file_and_once_to_each(admin: Admin, backup: Path, driver: Driver):
    driver.batch(set_(b"more", b""))
    Path("later").write_bytes(b"".join(encode(driver.machine.freeze(), b"")))
    words = [*free_addresses(3), "--together"]
    with ThreadPoolExecutor() as pool:
        first = pool.submit(main, ["restore", "backup", "1", *words])
        attempts = [("later", "2", "a"), ("backup", "2", "b"), ("backup", "2", "c"), ("backup", "3", "d")]
        statuses = [main(["restore", file, id, *words, "--data-dir", to]) for file, id, to in attempts]
    assert (first.result(), statuses) == (0, [1, 0, 1, 0])
    assert [name for name in "abcd" if Path(name).exists()] == ["b", "d"]


def test_member_whose_write_has_failed_gets_the_id_again(admin: Admin, backup: Path, monkeypatch):
    def fail_once(directory, *arguments):
        if directory.endswith("full"):
            raise Failed("the disk is full")
        make_directory(directory, *arguments)

    monkeypatch.setattr("raftkv.tools.datadir.main.make_directory", fail_once)
    words = [*free_addresses(2), "--together"]
    with ThreadPoolExecutor() as pool:
        first = pool.submit(main, ["restore", "backup", "1", *words])
        statuses = [main(["restore", "backup", "2", *words, "--data-dir", to]) for to in ("full", "other")]
    assert (first.result(), statuses) == (0, [1, 0])


def test_restore_that_times_out_says_how_to_continue(admin: Admin, backup: Path, monkeypatch, capsys):
    monkeypatch.setattr("raftkv.tools.datadir.id_exchange.EXCHANGE_TIMEOUT_S", 0)
    addresses = free_addresses(2)
    assert main(["restore", "backup", "2", *addresses, "--together"]) == 1
    assert "no restore has responded" in capsys.readouterr().err
    assert main(["restore", "backup", "1", *addresses, "--together"]) == 1
    admin.done("restore", "backup", "2", *addresses, *options_in(capsys.readouterr().err))
    assert read_identity("data/node-1").cluster_id == read_identity("data/node-2").cluster_id


def test_restore_together_needs_the_first_members_address(admin: Admin, backup: Path):
    with socket.create_server(("127.0.0.1", 0)) as old:
        address = f"127.0.0.1:{old.getsockname()[1]}"
        error = admin.refused("restore", "backup", "1", address, ADDRESSES[1], "--together")
    assert f"cannot listen at {address}: Address already in use; " in error
    assert not Path("data").exists()


def test_directory_that_is_not_empty_is_left_alone(admin: Admin, backup: Path):
    Path("mine").mkdir()
    Path("mine/letters").write_text("dear")
    error = admin.refused("restore", "backup", "1", *ADDRESSES, "--data-dir", "mine")
    assert "mine: is not empty, it holds 'letters'" in error
    assert contents(Path("mine")) == {"letters": b"dear"}
    Path("mine/identity").touch()
    assert "it holds the data of a node" in admin.refused("restore", "backup", "1", *ADDRESSES, "--data-dir", "mine")


def test_restore_fills_the_top_of_a_mounted_volume(admin: Admin, backup: Path, driver: Driver):
    """It can't be replaced by another directory, and may have lost+found in it."""
    Path("volume/lost+found").mkdir(parents=True)
    Path("volume/.snapshot").mkdir()
    before = Path("volume").stat().st_ino
    admin.done("restore", "backup", "1", *ADDRESSES, "--data-dir", "volume")
    assert Path("volume").stat().st_ino == before
    assert Path("volume/lost+found").is_dir()
    assert {path.stat().st_mode & 0o777 for path in Path("volume").iterdir() if path.is_file()} == {0o600}
    assert records_of(opened("volume", 1, NEW_MEMBERS)[1]) == records_of(driver.machine)


@pytest.mark.parametrize("is_before", [True, False], ids=["before the writing", "after it"])
def test_restore_does_not_overwrite_a_directory_that_is_mounted_meanwhile(admin, backup, monkeypatch, is_before):
    Storage("real", member_id=1, members=NEW_MEMBERS).close()
    real = contents(Path("real"))
    write_member = restore.write_member

    def mount_and_write(*arguments):
        if not is_before:
            write_member(*arguments)
        os.rename("data/node-1", "hidden")
        os.rename("real", "data/node-1")
        if is_before:
            write_member(*arguments)

    monkeypatch.setattr(restore, "write_member", mount_and_write)
    assert "is no longer the same directory" in admin.refused("restore", "backup", "1", *ADDRESSES)
    assert {name: Path("data/node-1", name).read_bytes() for name in real} == real


@pytest.mark.parametrize("step", range(5))
def test_no_node_starts_in_what_a_crash_has_left_of_a_restore(
    admin: Admin, backup: Path, monkeypatch: pytest.MonkeyPatch, step: int
):
    """The crash comes before the first file is moved to its place, or after some of them have been."""
    moved = []

    def crash_or_move(self: OsDisk, source: str, target: str):
        if UNFINISHED not in target:
            assert len(moved) < step, "a crash"
            moved.append(target)
        os.replace(source, target)

    with monkeypatch.context() as patched:
        patched.setattr(OsDisk, "replace", crash_or_move)
        with pytest.raises(AssertionError, match="a crash"):
            main(["restore", "backup", "1", *ADDRESSES])
    with pytest.raises(StorageError, match="but no identity of a node"):
        Storage("data/node-1", member_id=1, members=NEW_MEMBERS)
    again = admin.refused("restore", "backup", "1", *ADDRESSES)
    assert "node-1: holds the files of an interrupted restore" in again


@pytest.mark.parametrize("seed", range(30))
def test_backup_with_a_damaged_byte_is_refused_with_the_place(admin: Admin, backup: Path, seed: int):
    data = bytearray(backup.read_bytes())
    data[seed * len(data) // 30] ^= 1 << seed % 8
    backup.write_bytes(data)
    error = admin.refused("restore", "backup", "1", *ADDRESSES)
    assert "backup: damaged at byte " in error
    assert "start this node" not in error, "there is none"
    assert not Path("data").exists()


@pytest.mark.parametrize("cut", [0, 1, 100, 1000])
def test_truncated_backup_is_refused(admin: Admin, backup: Path, cut: int):
    data = backup.read_bytes()
    backup.write_bytes(data[: len(data) - 1 - cut if cut else 0])
    assert "backup: damaged at byte " in admin.refused("restore", "backup", "1", *ADDRESSES)


def test_backup_with_data_after_its_end_is_refused(admin: Admin, backup: Path):
    size = backup.stat().st_size
    for more in (b"x", b"twelve bytes", backup.read_bytes()):
        with backup.open("r+b") as file:
            file.truncate(size)
            file.seek(size)
            file.write(more)
        error = admin.refused("restore", "backup", "1", *ADDRESSES)
        assert f"backup: damaged at byte {size}: the snapshot ends here, and {len(more)} bytes follow; " in error


def test_backup_of_a_later_version_is_refused(admin: Admin, backup: Path, monkeypatch: pytest.MonkeyPatch):
    monkeypatch.setattr("raftkv.core.state.snapshot_format.FORMAT_VERSION", 0)
    error = admin.refused("restore", "backup", "1", *ADDRESSES)
    assert re.search(r"backup: written by another version \([^;]*\); run that version, not [\d.]+$", error)


@pytest.mark.parametrize(("program", "module"), [("gzip", gzip), ("bzip2", bz2), ("xz", lzma)])
def test_compressed_backup_is_not_called_damaged(admin: Admin, backup: Path, program, module):
    Path("packed").write_bytes(module.compress(backup.read_bytes()))
    assert f"unpack it with `{program} -d` first" in admin.refused("restore", "packed", "1", *ADDRESSES)


def test_file_of_another_type_is_refused(admin: Admin, tmp_path: Path):
    assert "missing: No such file or directory; check the name" in admin.refused("restore", "missing", "1", *ADDRESSES)
    Path("missing.zst").touch()
    assert "did you mean missing.zst?" in admin.refused("restore", "missing", "1", *ADDRESSES)
    assert ": Is a directory; name one of the backup files" in admin.refused("restore", ".", "1", *ADDRESSES)
    Path("text").write_text("SET k v\n" * 100)
    assert "text: damaged at byte 0: this is not a snapshot" in admin.refused("restore", "text", "1", *ADDRESSES)


@pytest.mark.parametrize(
    ("arguments", "says"),
    [
        ([], "COMMAND"),
        (["restore"], "BACKUP"),
        (["restore", "backup", "4", *ADDRESSES], "node 4 is not one of the members"),
        (["restore", "backup", "x", *ADDRESSES], "'x' is not a whole number"),
        (["restore", "backup", "1", "nowhere"], "'nowhere' is not of the form"),
        (["restore", "backup", "1", *ADDRESSES, "--cluster-id", "12"], "'12' is not a cluster id"),
        (["restore", "backup", "1", *ADDRESSES, "--bump-revision", "-1"], "--bump-revision"),
        (["restore", "backup", "1", *ADDRESSES, "--bump-revision", "1" * 17], "from 0 to 9999999999999999"),
        (["force-new-cluster", "old"], "--data-dir"),
        (["explode"], "explode"),
    ],
)
def test_wrong_arguments_are_refused_in_one_line(admin: Admin, arguments: list[str], says: str):
    assert says in admin.refused(*arguments, status=2)


# ---- force-new-cluster -----------------------------------------------------------------------------------------------


def test_force_new_cluster_needs_its_confirmation(admin: Admin, driver: Driver, tmp_path: Path):
    survivor(tmp_path / "old", driver, commit_index=5)
    before = contents(tmp_path / "old")
    error = admin.refused("force-new-cluster", "old", "--data-dir", "new")
    last = driver.log[-1].index
    assert f"old: ends with entry {last} of term 1" in error
    assert f"would keep entries 6 to {last}, which may be unacknowledged" in error
    assert "is lost for good" in error
    assert CONFIRMATION in error
    assert not Path("new").exists()
    assert contents(tmp_path / "old") == before


def test_force_new_cluster_copies_the_whole_state(admin: Admin, driver: Driver, tmp_path: Path):
    survivor(tmp_path / "old", driver, commit_index=5)
    before = contents(tmp_path / "old")
    output = admin.done("force-new-cluster", "old", "--data-dir", "new", CONFIRMATION)
    assert contents(tmp_path / "old") == before
    assert "raftkv-node 2 2=127.0.0.1:50052 --data-dir new" in output
    storage, machine = opened("new", 2, {2: MEMBERS[2]})
    assert records_of(machine) == records_of(driver.machine)
    assert storage.identity.cluster_id == machine.cluster_id == bytes.fromhex(cluster_id_in(output))
    assert machine.cluster_id != SETTINGS.cluster_id
    assert storage.hard_state == HardState(7)
    assert storage.commit_index == driver.log[-1].index
    assert storage.snapshot is not None
    assert decode_configuration(storage.snapshot.configuration).voters == frozenset([2])
    old = Storage(tmp_path / "old", member_id=2, members=MEMBERS)
    assert old.identity.incarnation != storage.identity.incarnation
    old.close()


def test_force_new_cluster_leaves_out_the_reads_of_transactions(
    driver: Driver, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
):
    """As at the start of a node: the command would take minutes if each of them searched all keys again."""
    put = rpc.RequestOp(request_put=rpc.PutRequest(key=b"k"))
    read = rpc.RequestOp(request_range=rpc.RangeRequest(key=b"\0", range_end=b"\0"))
    driver.apply(EntryKind.SETTINGS, encode_settings(replace(SETTINGS, max_history_changes=9, max_history_bytes=999)))
    [result] = driver.batch(request_operation(RequestKind.TXN, rpc.TxnRequest(success=[put, read])))
    assert result.status is Status.DONE
    survivor(tmp_path / "old", driver, commit_index=5)
    reads: list[object] = []
    monkeypatch.setattr(responses, "select_range", lambda *read: reads.append(read))
    assert read_survivor(str(tmp_path / "old")).last.index == driver.log[-1].index
    assert reads == []


def test_forced_cluster_may_have_another_address(admin: Admin, driver: Driver, tmp_path: Path):
    survivor(tmp_path / "old", driver, commit_index=5)
    admin.done("force-new-cluster", "old", "--data-dir", "new", "--address", "127.0.0.1:7000", CONFIRMATION)
    opened("new", 2, {2: "127.0.0.1:7000"})


def test_forced_cluster_may_begin_after_all_revisions_of_the_old_one(admin: Admin, driver: Driver, tmp_path: Path):
    survivor(tmp_path / "old", driver, commit_index=5)
    admin.done("force-new-cluster", "old", "--data-dir", "new", "--bump-revision", "5000", CONFIRMATION)
    machine = opened("new", 2, {2: MEMBERS[2]})[1]
    assert machine.revision == machine.history.compacted == driver.machine.revision + 5000


def test_force_new_cluster_reads_snapshot_and_log(admin: Admin, driver: Driver, tmp_path: Path):
    state = driver.machine.freeze()
    driver.machine.thaw()
    last = driver.log[-1].position
    old = Storage(tmp_path / "old", member_id=2, members=MEMBERS)
    old.persist(HardState(1), driver.log, last.index)
    writer = old.begin_snapshot()
    for piece in encode(state, b""):
        writer.write(piece)
    writer.finish()
    meta, _ = decode(writer)
    old.adopt_snapshot(meta, writer, last.index + 1)
    driver.batch(set_(b"after", b"wards"))
    old.persist(None, driver.log[-1:], last.index)
    load_snapshot(old, StateMachine())
    old.close()
    admin.done("force-new-cluster", "old", "--data-dir", "new", CONFIRMATION)
    assert opened("new", 2, {2: MEMBERS[2]})[1].get(b"after") == b"wards"


@pytest.mark.parametrize("version", [path.name for path in sorted(SAMPLES.glob("v*"))])
def test_force_new_cluster_reads_earlier_formats(admin: Admin, tmp_path: Path, version: str):
    shutil.copytree(SAMPLES / version, tmp_path / "old")
    identity = read_identity("old")
    assert identity is not None
    member = identity.member_id
    address = identity.address or MEMBERS[member]
    said = admin.done("force-new-cluster", "old", "--data-dir", "new", CONFIRMATION)
    assert f"raftkv-node {member} {member}={address}" in said
    assert opened("new", member, {member: address})[1].get(b"greeting") is not None


def test_forced_cluster_keeps_the_members_last_address(admin: Admin, driver: Driver, tmp_path: Path):
    survivor(tmp_path / "old", driver, commit_index=5)
    old = Storage(tmp_path / "old", member_id=2, members=MEMBERS)
    old.change_identity(replace(old.identity, address="elsewhere:2"))
    old.close()
    admin.done("force-new-cluster", "old", "--data-dir", "new", CONFIRMATION)
    assert opened("new", 2, {2: "elsewhere:2"})


def test_directory_within_a_nodes_directory_is_refused(admin: Admin, backup: Path, driver: Driver, tmp_path: Path):
    survivor(tmp_path / "old", driver, commit_index=5)
    before = contents(tmp_path / "old")
    within = f"lies within the data directory of a node, {tmp_path / 'old'}; name another directory"
    for name in ("old/new", "old/deep/new"):
        assert within in admin.refused("force-new-cluster", "old", "--data-dir", name, CONFIRMATION)
        assert within in admin.refused("restore", "backup", "1", *ADDRESSES, "--data-dir", name)
    assert contents(tmp_path / "old") == before


def test_directory_in_use_or_damaged_or_empty_is_refused(admin: Admin, driver: Driver, tmp_path: Path):
    survivor(tmp_path / "old", driver, commit_index=5)
    running = Storage(tmp_path / "old", member_id=2, members=MEMBERS)
    words = ["--data-dir", "new", CONFIRMATION]
    assert "old: its node is running; stop it first" in admin.refused("force-new-cluster", "old", *words)
    running.close()
    log = tmp_path / "old" / "log-1"
    data = bytearray(log.read_bytes())
    data[200] ^= 1
    log.write_bytes(data)
    error = admin.refused("force-new-cluster", "old", *words)
    assert "log-1: damaged at byte " in error
    assert "try the directory of another member" in error
    Storage(tmp_path / "fresh", member_id=2, members=MEMBERS).close()
    assert "fresh: its log is empty" in admin.refused("force-new-cluster", "fresh", *words)
    (tmp_path / "none").mkdir()
    assert "none: holds no identity of a node" in admin.refused("force-new-cluster", "none", *words)
    assert "missing: there is no such directory; name a node" in admin.refused("force-new-cluster", "missing", *words)
    assert not Path("new").exists()
