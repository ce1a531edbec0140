"""`StorageReader`, and the programs of docs/learning/raft-at-work.md."""

import re

import pytest

from raftkv.core.raft.types import Entry, EntryKind, HardState
from raftkv.core.replica.storage_reader import StorageReader
from raftkv.core.storage import Storage, StorageError
from raftkv.tools.datadir.live_directory import read_directory
from tests.modules.core.storage.test_released_data import SAMPLES, keys_of, machine_of, unpack
from tests.modules.tools.datadir.test_dump import ROOT, contents, make_compacted
from tests.support.long_tests import merge_test
from tests.support.storages import MEMBERS, append, entries

WRITING, REBUILDING = re.findall(
    r"```python\n(.*?)```", (ROOT / "docs/learning/raft-at-work.md").read_text("utf-8"), re.S
)


def opened(path):
    return Storage(path, member_id=1, members=MEMBERS)


@pytest.mark.parametrize("example", [WRITING, REBUILDING], ids=["writing", "rebuilding"])
def test_example_prints_what_it_says_and_changes_no_node(example, tmp_path, monkeypatch, capsys):
    monkeypatch.chdir(tmp_path)
    lines = b"SET colour red", b"SET colour blue", b"SET colour uncommitted"
    with opened(path := tmp_path / "data/node-1") as storage:
        storage.persist(HardState(1), [Entry(i, 1, EntryKind.TEXT, line) for i, line in enumerate(lines, 1)], 0)
        storage.mark_committed(2)
    before = contents(path)
    exec(example, {})
    assert capsys.readouterr().out.splitlines() == re.findall(r"print\(.*\) +# (.*)", example)
    assert contents(path) == before


@pytest.mark.parametrize("committed", [8, 9])
def test_committed_entries_follow_the_snapshot(committed, tmp_path):
    make_compacted(tmp_path)
    with opened(tmp_path) as storage:
        storage.mark_committed(committed)
    with StorageReader(tmp_path) as stored:
        assert (len(stored.load_snapshot()), [*stored.committed_entries()]) == (8, entries(9, committed))


@merge_test
@pytest.mark.parametrize("data", sorted(SAMPLES.glob("*/data.tar.xz")), ids=lambda data: data.parent.name)
def test_released_data_is_read_as_a_node_reads_it(data, tmp_path):
    unpack(data, tmp_path)
    reading = read_directory(path := str(tmp_path / "n1"))
    with StorageReader(path) as stored:
        machine = stored.load_snapshot()
        assert (reading.errors, reading.snapshot.keys) == ([], len(machine))
        for entry in stored.committed_entries():
            machine.apply(entry)
    with Storage(path, member_id=1, members=reading.identity.members) as storage:
        assert keys_of(machine) == keys_of(machine_of(storage))


def test_reader_and_node_exclude_each_other(tmp_path):
    with opened(tmp_path), pytest.raises(StorageError, match="its node is running"):
        StorageReader(tmp_path)
    with StorageReader(tmp_path) as stored, pytest.raises(StorageError, match="in use"):
        opened(tmp_path)
    with opened(tmp_path), pytest.raises(StorageError, match="closed"):
        stored.committed_entries()


def test_log_that_has_lost_a_committed_entry_is_refused(tmp_path):
    with opened(tmp_path) as storage:
        append(storage, entries(1, 1))
        earlier = (tmp_path / "log-1").read_bytes()
        append(storage, entries(2, 2))
        storage.mark_committed(2)
    (tmp_path / "log-1").write_bytes(earlier)
    with pytest.raises(StorageError, match="lost entry 2"):
        StorageReader(tmp_path)
