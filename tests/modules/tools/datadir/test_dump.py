"""`python storage.py DIR`, which prints a data directory."""

import random
import subprocess
import sys
from dataclasses import replace
from pathlib import Path

import pytest

from raftkv.common.protocol import operations
from raftkv.common.protocol.operations import Batch, Code, Operation
from raftkv.common.protocol.requests import RequestKind, put_operation, request_operation
from raftkv.core.raft.types import Entry, EntryKind, HardState
from raftkv.core.state.machine import StateMachine
from raftkv.core.state.snapshot_format import encode, meta_of
from raftkv.core.storage import Storage, StorageError
from raftkv.core.storage.data_directory import DataDirectory
from raftkv.core.storage.segment_format import HEADER_BYTES
from raftkv.tools.datadir.dump import describe, dump, main
from raftkv.tools.shell.command_table import COMMANDS, ParsedCommand, parse
from raftkv.wire.etcd import rpc_pb2 as rpc
from tests.support.auth_requests import auth_entry
from tests.support.long_tests import slow_test
from tests.support.programs import run_main
from tests.support.storages import MEMBERS, append, compact, entries, remove_leftovers, save_snapshot

ROOT = Path(__file__).parents[4]


def run(*arguments):
    """Exit status, stdout and stderr of the program."""
    done = run_main(main, *arguments)
    return done.status, done.out.decode(), done.errors.decode()


def contents(path: Path) -> dict[str, tuple[bytes, int]]:
    return {name.name: (name.read_bytes(), name.stat().st_mtime_ns) for name in path.iterdir()}


def text(index: int, payload: bytes, term: int = 1) -> Entry:
    return Entry(index, term, EntryKind.TEXT, payload)


@pytest.fixture
def node(tmp_path: Path) -> Path:
    """The directory of a node that is down."""
    storage = Storage(tmp_path / "node", member_id=1, members=MEMBERS, incarnation=b"i" * 16)
    storage.change_identity(replace(storage.identity, cluster_id=b"c" * 16))
    batch = [Operation(Code.SET, b"k 1", b"v\n1"), Operation(Code.DELETE, b"\xff"), Operation(Code.OPEN_SESSION)]
    log = [Entry(1, 1, EntryKind.NO_OP, b"settings"), text(2, b"SET greeting hello, world")]
    log.append(Entry(3, 1, EntryKind.BATCH, operations.encode_batch(Batch(batch))))
    storage.persist(HardState(1, voted_for=1), log, 1)
    log = [Entry(4, 2, EntryKind.BATCH, b"\x00garbage"), text(5, "SET ключ värde\x1b[31m".encode(), 2)]
    log += [text(6, b"SET \xff", 2), text(7, b"SING a song", 2), Entry(8, 2, EntryKind.NO_OP)]
    log.append(Entry(9, 2, EntryKind.BATCH, operations.encode_batch(Batch([]))))
    storage.persist(HardState(2, voted_for=3, longest_promise_ms=1500), log, 2)
    storage.persist(HardState(3), [text(8, b"CAS k old new", 3)], 2)
    storage.close()
    return tmp_path / "node"


SHOWN = """\
identity  node 1, incarnation 69696969696969696969696969696969
          cluster 63636363636363636363636363636363
          member 1 at 127.0.0.1:50051
          member 2 at 127.0.0.1:50052
          member 3 at 127.0.0.1:50053
metadata  term 3, no vote, longest promise 0 ms (for a leader's lease)
log       entries: 8, batches: 3, segments: 1, committed at least up to: 2

     INDEX     TERM  OPERATION
         1        1  NO-OP
         2        1  SET greeting hello, world
         3        1  SET 'k 1' v\\n1
         3        1  DEL \\xff
         3        1  OPEN-SESSION
"""


def test_each_operation_is_one_line(node: Path):
    before = contents(node)
    status, out, err = run(node)
    assert (status, err) == (0, "")
    assert out.startswith(SHOWN)
    rest = out.removeprefix(SHOWN).splitlines()
    assert [line.split()[:2] for line in rest] == [["4", "2"], ["5", "2"], ["6", "2"], ["7", "2"], ["8", "3"]]
    assert "(8 bytes that cannot be decoded: " in rest[0]
    assert rest[1].endswith("SET ключ värde\\x1b[31m")
    assert "(5 bytes that cannot be decoded: " in rest[2]
    assert "(11 bytes that cannot be decoded: unknown command 'SING')" in rest[3]
    assert rest[4].endswith("  CAS k old new")
    assert contents(node) == before


def test_requests_of_etcd_are_shown():
    transaction = rpc.TxnRequest(success=[rpc.RequestOp(request_delete_range=rpc.DeleteRangeRequest(key=b"k"))])
    requests = [
        (put_operation(rpc.PutRequest(key=b"key 1", value=b"a value")), "PUT 'key 1' 'a value'"),
        (put_operation(rpc.PutRequest(key=b"k", value=b"v", lease=255)), "PUT --lease=ff k v"),
        (request_operation(RequestKind.TXN, transaction), 'TXN success { request_delete_range { key: "k" } }'),
        (
            Operation(Code.REQUEST, b"", b"\xff"),
            "(43 bytes that cannot be decoded: no request of etcd's API that is known here)",
        ),
    ]
    for operation, line in requests:
        assert describe(Entry(1, 1, EntryKind.BATCH, operations.encode_batch(Batch([operation])))) == [line]
    assert describe(Entry(1, 1, EntryKind.SETTINGS, b"settings")) == ["SETTINGS"]


def test_changes_of_users_are_shown_without_secrets():
    requests = [
        (RequestKind.USER_ADD, rpc.AuthUserAddRequest(name="ann"), 'USER-ADD name: "ann"'),
        (RequestKind.AUTH_ENABLE, rpc.AuthEnableRequest(), "AUTH-ENABLE"),
    ]
    for kind, request, line in requests:
        proposal = auth_entry(request_operation(kind, request, b"secret"), revision=7)
        assert describe(Entry(1, 1, proposal.kind, proposal.payload)) == [line]
    proposal = auth_entry(Operation(Code.SET, b"k", b"v"))
    assert describe(Entry(1, 1, proposal.kind, proposal.payload)) == ["SET k v"]


@pytest.mark.parametrize("character", ["\x1b", "\x07", "\r", "\x7f", "\x9b", "\u2028"])
def test_control_characters_in_names_are_escaped(character):
    request = rpc.AuthUserGrantRoleRequest(user=f"a{character}", role=f"b{character}")
    proposal = auth_entry(request_operation(RequestKind.USER_GRANT_ROLE, request))
    [line] = describe(Entry(1, 1, proposal.kind, proposal.payload))
    assert line.startswith('USER-GRANT-ROLE user: "a\\')
    assert line.isprintable()


def test_empty_batch_and_unknown_cluster_are_named(tmp_path: Path):
    storage = Storage(tmp_path, member_id=1, members=MEMBERS)
    empty = Entry(1, 1, EntryKind.BATCH, operations.encode_batch(Batch([])))
    storage.persist(HardState(1, voted_for=2), [empty], 0)
    storage.close()
    status, out, _ = run(tmp_path)
    assert status == 0
    assert "cluster not known yet" in out
    assert "term 1, voted for node 2" in out
    assert out.endswith("1        1  (a batch without operations)\n")


@pytest.mark.parametrize(
    ("operation", "line"),
    [
        (Operation(Code.SET, b"k", b'it\'s "fine"'), 'SET k it\'s "fine"'),
        (Operation(Code.SET, b"k", b""), "SET k ''"),
        (Operation(Code.SET, b"k", b" v "), "SET k ' v '"),
        (Operation(Code.SET, b"k", b"'v'"), "SET k ''\"'\"'v'\"'\"''"),
        (Operation(Code.SET, b"k", b"\\n"), r'SET k "\\n"'),
        (Operation(Code.SET, b"k", b"\n"), r"SET k \n"),
        (Operation(Code.SET, b"k", b"\x85\xff"), r"SET k \x85\xff"),
        (Operation(Code.SET, b"k", "\x85ÿ".encode()), r"SET k \xc2\x85ÿ"),
        (Operation(Code.SET_IF_ABSENT, b"a key", b"a value"), "SETNX 'a key' a value"),
        (Operation(Code.DELETE, b""), "DEL ''"),
        (Operation(Code.DELETE, b"it's"), "DEL it's"),
        (Operation(Code.DELETE, b"'t is"), "DEL ''\"'\"'t is'"),
        (Operation(Code.DELETE, rb'C:\a "b"'), r'DEL "C:\\a \"b\""'),
        (Operation(Code.COMPARE_AND_SET, b"k", b"new", b"hello, world"), "CAS k 'hello, world' new"),
        (Operation(Code.COMPARE_AND_SET, b"k", b"", b"old"), "CAS k old ''"),
    ],
    ids=str,
)
def test_no_two_operations_look_the_same(operation: Operation, line: str):
    entry = Entry(1, 1, EntryKind.BATCH, operations.encode_batch(Batch([operation])))
    assert describe(entry) == [line]


@slow_test
def test_printed_operation_can_be_typed_into_the_client():
    rng = random.Random(1)

    def some_text() -> bytes:
        return "".join(rng.choice("ab'\"\\ é--") for _ in range(rng.randrange(1, 6))).encode()

    for _ in range(2000):
        operation = Operation(Code.COMPARE_AND_SET, some_text(), some_text(), some_text())
        [line] = describe(Entry(1, 1, EntryKind.BATCH, operations.encode_batch(Batch([operation]))))
        assert parse(line) == ParsedCommand(COMMANDS["CAS"], (operation.key, operation.expected, operation.value))
        operation = Operation(Code.SET, some_text(), some_text())
        [line] = describe(Entry(1, 1, EntryKind.BATCH, operations.encode_batch(Batch([operation]))))
        assert parse(line) == ParsedCommand(COMMANDS["SET"], (operation.key, operation.value))
        for lease, options in (0, {}), (255, {"lease": 255}):
            operation = put_operation(rpc.PutRequest(key=some_text(), value=some_text(), lease=lease))
            [line] = describe(Entry(1, 1, EntryKind.BATCH, operations.encode_batch(Batch([operation]))))
            assert parse(line) == ParsedCommand(COMMANDS["PUT"], (operation.key, operation.value), options)


def test_long_value_is_shortened_unless_full_is_given(tmp_path: Path):
    long = "ж" * 2**19
    storage = Storage(tmp_path, member_id=1, members=MEMBERS)
    storage.persist(HardState(1), [text(1, b"SET k " + b"v" * 200), text(2, f"SET k v{long}".encode())], 0)
    storage.close()
    first, second = run(tmp_path)[1].splitlines()[-2:]
    assert first.endswith("  SET k " + "v" * 200)
    assert second.endswith("  SET k v" + "ж" * 99 + "… (1048577 bytes)")
    assert run("--full", tmp_path)[1].endswith(f"  SET k v{long}\n")


def test_torn_tail_is_reported_and_not_cut(node: Path):
    filled = (node / "log-1").read_bytes()
    whole = filled.rstrip(b"\0")
    end = len(whole)
    unwritten = bytes(-end % 512 + 512)
    (node / "log-1").write_bytes((whole + unwritten + b"xyz").ljust(len(filled), b"\0"))
    before = contents(node)
    status, out, err = run(node)
    assert (status, err) == (0, "")
    torn = len(unwritten) + 3
    assert f"{torn} bytes of an unfinished batch at byte {end} of {node}/log-1, which the node will cut off" in out
    assert contents(node) == before


def test_damaged_log_is_printed_up_to_the_damage(node: Path):
    data = bytearray((node / "log-1").read_bytes())
    data[data.index(b"garbage")] ^= 1
    (node / "log-1").write_bytes(data)
    before = contents(node)
    status, out, err = run(node)
    assert status == 1
    assert out.splitlines()[-1].endswith("OPEN-SESSION")
    assert err.startswith(f"storage.py: {node}/log-1: damaged at byte ")
    assert err.count("\n") == 1
    assert contents(node) == before


@pytest.mark.parametrize("name", ["identity", "metadata"])
def test_damaged_identity_or_metadata_is_named(node: Path, name: str):
    (node / name).write_bytes((node / name).read_bytes()[:-1])
    status, _, err = run(node)
    assert status == 1
    assert err.startswith(f"storage.py: {node}/{name}: damaged")
    assert err.count("\n") == 1


def test_directory_of_a_running_node_is_read_and_not_changed(node: Path):
    stopped = run(node)
    with Storage(node, member_id=1, members=MEMBERS):
        before = contents(node)
        assert run(node) == stopped == (0, stopped[1], "")
        assert contents(node) == before


def test_node_can_start_during_a_dump(node: Path):
    whole, lines = [*dump(str(node))], dump(str(node))
    first = next(lines)
    with Storage(node, member_id=1, members=MEMBERS):
        assert [first, *lines] == whole


@pytest.fixture
def running(tmp_path: Path):
    with Storage(tmp_path, member_id=1, members=MEMBERS, segment_bytes=1) as storage:
        append(storage, *([entry] for entry in entries(1, 5)), commit_index=4)
        yield storage


def take_snapshot(storage: Storage, index: int):
    machine = StateMachine()
    for entry in entries(1, index):
        machine.apply(entry)
    state = machine.freeze()
    storage.adopt_snapshot(meta_of(state, b""), save_snapshot(storage, b"".join(encode(state, b""))), index + 1)
    remove_leftovers(storage)


def before_each_pass(monkeypatch, change):
    """Call `change` when the metadata have been read, and the log not yet."""

    def open_log(*arguments, original=DataDirectory.open_log):
        change()
        return original(*arguments)

    monkeypatch.setattr(DataDirectory, "open_log", open_log)
    monkeypatch.setattr("raftkv.tools.datadir.live_directory._PAUSE_S", 0)


def test_files_that_the_node_replaces_are_read_again(running, tmp_path: Path, monkeypatch):
    snapshots = [4, 2]
    before_each_pass(monkeypatch, lambda: snapshots and take_snapshot(running, snapshots.pop()))
    status, out, err = run(tmp_path)
    assert (status, err, out.count("identity"), out.count(" SET "), "snapshot-4" in out) == (0, "", 1, 1, True)


def test_slow_reader_is_told_which_entries_a_snapshot_has_replaced(running, tmp_path: Path):
    lines = dump(str(tmp_path))
    next(line for line in lines if "SET key-1" in line)
    take_snapshot(running, 4)
    append(running, entries(6, 7))
    gap, last = lines
    assert "a snapshot has replaced the entries 2 to 4" in gap
    assert "SET key-5" in last


def test_lasting_damage_is_reported_while_the_node_writes(running, tmp_path: Path, monkeypatch):
    (tmp_path / "log-3").unlink()
    before_each_pass(monkeypatch, lambda: append(running, entries(running.last_index() + 1, running.last_index() + 1)))
    status, out, err = run(tmp_path)
    assert (status, "SET key-1" in out, "log-3: missing" in err) == (1, True, True)


def test_damage_during_the_output_does_not_pass_for_a_snapshot(running, tmp_path: Path):
    lines = dump(str(tmp_path))
    next(lines)
    (tmp_path / "log-3").unlink()
    with pytest.raises(StorageError, match="log-3"):
        list(lines)


@pytest.mark.parametrize(("name", "problem"), [("log-1", "has lost entry 2"), ("metadata", "says term 1")])
def test_file_that_was_rolled_back_is_damage_as_for_a_node(name, problem, tmp_path: Path):
    with Storage(tmp_path, member_id=1, members=MEMBERS) as storage:
        storage.persist(HardState(1), [text(1, b"SET a 1")], 0)
        earlier = (tmp_path / name).read_bytes()
        storage.persist(HardState(2), [text(2, b"SET b 2", 2)], 0)
        storage.mark_committed(2)
    (tmp_path / name).write_bytes(earlier)
    status, out, err = run(tmp_path)
    assert (status, "SET a 1" in out, problem in err) == (1, True, True)


def test_intact_snapshot_of_another_entry_is_damage(running, tmp_path: Path):
    take_snapshot(running, 2)
    earlier = (tmp_path / "snapshot-2").read_bytes()
    take_snapshot(running, 4)
    (tmp_path / "snapshot-4").write_bytes(earlier)
    status, out, err = run(tmp_path)
    assert (status, "SET key-5" in out, "snapshot-4: does not match" in err) == (1, True, True)


def test_lock_file_may_be_missing(node: Path):
    (node / "lock").unlink()
    before = contents(node)
    assert run(node)[0] == 0
    assert contents(node) == before


@pytest.mark.parametrize(
    ("directory", "message"),
    [("nowhere", "there is no such directory"), ("", "holds no identity of a node"), ("file", "Not a directory")],
)
def test_directory_without_a_members_data_is_refused_in_one_line(tmp_path: Path, directory: str, message: str):
    (tmp_path / "file").touch()
    status, out, err = run(tmp_path / directory)
    assert (status, out) == (1, "")
    assert err.startswith(f"storage.py: {tmp_path / directory}: {message}; name a")
    assert err.count("\n") == 1


@pytest.mark.parametrize("arguments", [[], ["a", "b"], ["--what", "a"]])
def test_wrong_usage_gives_an_error_of_one_line_and_status_2(arguments: list[str]):
    status, out, err = run(*arguments)
    assert (status, out) == (2, "")
    assert err.startswith("storage.py: ")
    assert err.endswith(" (--help tells more)\n")
    assert err.count("\n") == 1


def test_help_names_the_argument():
    status, out, _ = run("--help")
    assert status == 0
    assert "DIR" in out


def test_closed_pipe_is_no_error(tmp_path: Path):
    storage = Storage(tmp_path, member_id=1, members=MEMBERS)
    storage.persist(HardState(1), entries(1, 20_000), 0)
    storage.close()
    command = [sys.executable, str(ROOT / "storage.py"), str(tmp_path)]
    with subprocess.Popen(command, stdout=subprocess.PIPE, stderr=subprocess.PIPE) as process:
        assert process.stdout is not None
        assert process.stderr is not None
        assert process.stdout.readline().startswith(b"identity  node 1")
        process.stdout.close()
        assert process.stderr.read() == b""
        assert process.wait(timeout=60) == 0


@pytest.mark.skipif(not Path("/dev/full").exists(), reason="there is no /dev/full here")
def test_full_disk_gives_an_error_of_one_line_and_status_1(node: Path):
    with open("/dev/full", "wb") as full:
        command = [sys.executable, str(ROOT / "storage.py"), str(node)]
        done = subprocess.run(command, stdout=full, stderr=subprocess.PIPE, check=False, timeout=60)
    assert (done.returncode, done.stderr) == (1, b"storage.py: cannot write: No space left on device\n")


def test_closed_standard_output_leaves_the_exit_status(node: Path):
    for directory, status, lines in (node, 0, 0), (node / "nothing", 1, 1):
        command = ["sh", "-c", 'exec "$@" >&-', "sh", sys.executable, str(ROOT / "storage.py"), str(directory)]
        done = subprocess.run(command, capture_output=True, check=False, timeout=60)
        assert (done.returncode, done.stderr.count(b"\n")) == (status, lines), done.stderr


def test_front_door_has_the_storage_class(tmp_path: Path):
    command = [sys.executable, "-c", "import storage; print(storage.Storage.__module__)"]
    done = subprocess.run(command, cwd=ROOT, capture_output=True, text=True, check=True, timeout=60)
    assert done.stdout == "raftkv.core.storage.storage\n"


def test_snapshot_is_named_before_the_log(tmp_path: Path):
    make_compacted(tmp_path / "node")
    status, out, err = run(tmp_path / "node")
    assert (status, err) == (0, "")
    assert "snapshot  snapshot-8, up to entry 8 of term 1; keys: 8, sessions: 0, bytes: " in out
    assert "log       entries: 1, batches: 1, segments: 1, committed at least up to: 8\n" in out
    assert out.rstrip().endswith("         9        1  SET key-9 value-of-term-1")


def test_log_is_printed_despite_a_damaged_snapshot(tmp_path: Path):
    make_compacted(tmp_path / "node")
    snapshot = tmp_path / "node" / "snapshot-8"
    snapshot.write_bytes(snapshot.read_bytes()[:-1])
    status, out, err = run(tmp_path / "node")
    assert status == 1
    assert "snapshot  damaged, see below" in out
    assert "SET key-9 value-of-term-1" in out
    assert "snapshot-8: damaged at byte " in err


def test_damage_of_the_snapshot_and_of_the_log_is_named(tmp_path: Path):
    make_compacted(tmp_path / "node")
    files = [tmp_path / "node" / name for name in ("snapshot-8", "log-10")]
    for file in files:
        file.write_bytes(b"\xff" + file.read_bytes()[1:])
    status, _, err = run(tmp_path / "node")
    assert status == 1
    assert all(f"{file}: damaged" in err for file in files)
    assert err.count("\n") == 1


def test_damage_is_named_if_the_first_batch_had_replaced_entries_of_a_dropped_segment(tmp_path: Path):
    storage = Storage(tmp_path, member_id=1, members=MEMBERS, segment_bytes=1, fill_bytes=0)
    append(storage, entries(1, 10), commit_index=8)
    append(storage, entries(9, 9, term=2), entries(10, 10, term=2), term=2, commit_index=8)
    compact(storage, 8, keep_from=9)
    remove_leftovers(storage)
    storage.close()
    log = tmp_path / "log-3"
    assert not (tmp_path / "log-2").exists()
    log.write_bytes(log.read_bytes()[:-1])
    _, out, err = run(tmp_path)
    assert "log       entries: 0, " in out
    assert f"{log}: damaged at byte {HEADER_BYTES}: batch 2 can't be read, and another segment follows" in err


def make_compacted(directory: Path):
    """A directory whose log begins with entry 9."""
    storage = Storage(directory, member_id=1, members=MEMBERS, segment_bytes=1)
    machine = StateMachine()
    for entry in entries(1, 9):
        append(storage, [entry], commit_index=8)
        if entry.index <= 8:
            machine.apply(entry)
    state = machine.freeze()
    meta = meta_of(state, b"")
    storage.adopt_snapshot(meta, save_snapshot(storage, b"".join(encode(state, b""))), 9)
    storage.close()
