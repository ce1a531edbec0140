"""`restore` with etcd's databases: what it prints, and what it refuses. tests/etcd/test_restore.py checks the data."""

import fcntl
import struct
from pathlib import Path

import pytest

from raftkv.__main__ import main
from raftkv.server.api.etcd.database.bolt_file import encode_database
from raftkv.server.api.etcd.database.contents import encode_revision
from raftkv.tools.datadir.restore import read_backup, read_survivor
from raftkv.wire.etcd import auth_pb2
from raftkv.wire.etcd.kv_pb2 import KeyValue
from tests.harness.etcd.snapshots import SAMPLES, unpacked
from tests.support.long_tests import slow_test
from tests.support.machines import decode_record

FILES = unpacked(SAMPLES[-1])
SNAPSHOT = FILES["snapshot"]


@pytest.fixture
def restore(tmp_path, monkeypatch, capsys):
    monkeypatch.chdir(tmp_path)

    def run(data):
        Path("file").write_bytes(data)
        return main(["restore", "file", "1", "127.0.0.1:1"]), *capsys.readouterr()

    return run


def database(**buckets):
    buckets = dict.fromkeys(("key", "meta", "auth", "authUsers", "authRoles"), ()) | buckets
    named = {name.encode(): list(items) for name, items in buckets.items()}
    return b"".join(encode_database(lambda: named)[1])


def put(revision, key, version=1, **fields):
    change = KeyValue(key=key, create_revision=2, mod_revision=revision, version=version, **fields)
    return encode_revision(revision), change.SerializeToString()


def read(path="file"):
    return read_backup(str(path), lambda *_: None).state


def test_restore_prints_what_it_has_read(restore):
    status, out, err = restore(SNAPSHOT)
    state = read()
    assert (status, err) == (0, "")
    assert out.startswith(f"restored {len(state.records)} keys at revision {state.revision + 1} (changes in the hist")
    assert "users: 3, roles: 2, authentication: on), into data/node-1" in out


@pytest.mark.parametrize("bump", [0, 1000])
def test_revision_is_raised_only_on_request(restore, capsys, bump):
    Path("file").write_bytes(SNAPSHOT)
    words = ["127.0.0.1:1", "127.0.0.1:2", *([f"--bump-revision={bump}"] if bump else [])]
    assert main(["restore", "file", "1", *words]) == 0
    cluster_id = capsys.readouterr().out.partition("--cluster-id ")[2][:32]
    assert main(["restore", "file", "2", *words, "--cluster-id", cluster_id]) == 0
    assert {read_survivor(f"data/node-{member}").state.revision for member in (1, 2)} == {read().revision + bump}


def test_restore_shows_progress_on_a_terminal(restore, monkeypatch):
    monkeypatch.setattr("sys.stderr.isatty", lambda: True)
    _, _, err = restore(SNAPSHOT)
    assert all(f"\r{step}: " in err for step in ("checking the hash", "reading", "writing"))


@pytest.mark.parametrize("sample", SAMPLES, ids=lambda path: path.name)
def test_database_of_a_stopped_member_is_restored_with_a_warning(restore, sample):
    files = unpacked(sample)
    status, _, err = restore(files["db"])
    assert (status, err.count("\n")) == (0, 1)
    assert "newest writes may be missing" in err
    Path("snapshot").write_bytes(files["snapshot"])
    later, saved = read(), read("snapshot")
    assert later.revision == saved.revision + 2, "a key was put and deleted after the snapshot"
    assert dict(later.records.items()) == dict(saved.records.items())
    assert (later.leases, later.auth.users) == (saved.leases, saved.auth.users)
    assert later.auth.token_key != saved.auth.token_key == read("snapshot").auth.token_key


def flipped(data, at):
    return data[:at] + bytes([data[at] ^ 1]) + data[at:][1:]


def with_loop():
    """The root of the bucket `key` is its own child."""
    data = bytearray(database(key=[put(revision, b"k", value=bytes(3000)) for revision in range(2, 8)]))
    [page] = [at for at in range(0, len(data), 4096) if data[at + 8] == 1]
    struct.pack_into("<Q", data, page + 24, page // 4096)
    return bytes(data)


BAD = {
    **{f"cut at {size}": (SNAPSHOT[:size], "cut off") for size in (30, 4096, 8192, -4096 - 32, -33, -1)},
    **{f"bit at {at}": (flipped(SNAPSHOT, at), "SHA-256 differs") for at in (100, 9000, -40, -1)},
    "meta": (flipped(FILES["db"], 4096 + 40), "the meta page at byte 4096 is damaged"),
    "longer": (SNAPSHOT + b"x", "other data follows its end"),
    "loop": (with_loop(), "is damaged"),
    "order": (database(key=[put(3, b"a"), put(2, b"b")]), "is damaged"),
    "record": (database(key=[(encode_revision(2), b"\xff")]), "a record can't be decoded"),
    "version": (database(key=[put(2, b"a", version=0)]), "a change of revision 2 is damaged"),
    "other": (database().replace(b"meta", b"mine"), "database of another program"),
}


@pytest.mark.parametrize("name", BAD)
def test_bad_file_is_refused_in_one_line_with_nothing_written(restore, name):
    data, says = BAD[name]
    status, out, err = restore(data)
    assert (status, out, err.count("\n")) == (1, "", 1)
    assert err.startswith("raftkv: file: not a usable database of etcd: ")
    assert says in err
    assert not Path("data").exists()


@pytest.mark.parametrize("name", [b"authEnabled", b"authUsers"])
def test_flipped_bit_in_a_members_database_does_not_change_its_authentication(restore, name):
    status, _, err = restore(FILES["db"].replace(name, flipped(name, len(name) - 1)))
    assert (status, "the state of authentication is damaged" in err) == (1, True)


def test_database_of_a_running_etcd_is_refused(restore):
    with Path("file").open("wb") as file:
        fcntl.flock(file, fcntl.LOCK_EX)
        assert restore(FILES["db"]) == (
            1,
            "",
            "raftkv: file: is in use; stop etcd first, or use `etcdctl snapshot save`\n",
        )


def test_entries_of_etcd_3_6_are_accepted(restore):
    meta = [(b"confState", b'{"voters":[1]}'), (b"storageVersion", b"3.6.0"), (b"term", bytes(8))]
    status, out, _ = restore(database(key=[put(2, b"a")], meta=meta, cluster=[(b"clusterVersion", b"3.6.0")]))
    assert (status, out.startswith("restored 1 key at revision 2")) == (0, True)


def test_unfinished_compaction_and_bumped_revision_count(restore):
    """So `etcdutl snapshot restore --bump-revision --mark-compacted` leaves a database."""
    meta = [(b"finishedCompactRev", encode_revision(2)), (b"scheduledCompactRev", encode_revision(1003))]
    restore(database(key=[put(2, b"a"), put(3, b"a", 2), (encode_revision(1003), b"")], meta=meta))
    state = read()
    assert (state.revision, state.history.compacted, len(state.history), len(state.records)) == (1002, 1002, 0, 1)


def test_key_without_its_lease_stays_and_an_alarm_is_named(restore):
    _, _, err = restore(database(key=[put(2, b"a", value=b"v", lease=9)], alarm=[(b"\x08\x01\x10\x01", b"")]))
    assert "keys whose lease does not exist never expire, as in etcd: 1" in err
    assert "etcd had an alarm" in err
    assert decode_record(read().records.get(b"a")) == (b"v", 1, 1, 1, 0)


def test_range_that_a_role_lists_twice_has_both_permissions(restore):
    role = auth_pb2.Role(keyPermission=[auth_pb2.Permission(permType=kind, key=b"a") for kind in ("READ", "WRITE")])
    restore(database(authRoles=[(b"r", role.SerializeToString())]))
    assert read().auth.roles["r"].permissions == {(b"a", b""): auth_pb2.Permission.READWRITE}


@slow_test
def test_history_above_the_default_limit_is_kept_and_the_setting_is_named(restore):
    _, out, err = restore(database(key=[put(n, b"a", n - 1, value=bytes(1 << 20)) for n in range(2, 36)]))
    assert "changes in the history: 34" in out
    assert f"MIN_HISTORY_BYTES above {read().history.size}" in err
