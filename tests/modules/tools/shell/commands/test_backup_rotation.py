"""Which backups go, and when, if a node needs their space. The disk's figures and the download are stand-ins."""

from compression import zstd
from contextlib import nullcontext
from unittest.mock import Mock

import pytest

from raftkv import NotApplied
from raftkv.client.backup_file import BackupInfo
from raftkv.tools.shell.commands.backups import backup

CLUSTER = bytes(16)
SIZE = 10 << 20
"""Such a backup needs 168 MiB of free space."""


def stand_in(monkeypatch, free_mib, path, file_size, breaks_off=False):
    """Return a client whose backup of SIZE bytes goes to this file."""

    def download(cluster, place, progress, saving, compress):
        progress(0, SIZE)
        if breaks_off:
            raise NotApplied("broken off", "UNAVAILABLE")
        path.touch()
        return BackupInfo(100, 1, 0, file_size, CLUSTER, str(path))

    client = Mock()
    client._cluster.leader().status.cluster_id = CLUSTER
    monkeypatch.setattr("raftkv.tools.shell.commands.backups.make_backup", download)
    monkeypatch.setattr("shutil.disk_usage", lambda _: (1 << 30, 0, free_mib << 20))
    monkeypatch.setattr("raftkv.tools.shell.commands.backup_space._node_beside", lambda *_: "node:1")
    return client


@pytest.mark.parametrize(
    ("free_mib", "earlier", "keep", "error", "left", "warnings"),
    [
        (160, [10] * 3, 8, None, [1, 2, 3], 1),
        (160, [10] * 3, 8, "broken off", [0, 1, 2], 0),
        (160, [10] * 3, 3, None, [1, 2, 3], 0),
        (160, [10], 1, None, [1], 0),
        (140, [10] * 3, 8, "room to work; free some", [0, 1, 2], 0),
        (80, [10] * 12, 48, "room to work; free some", [*range(12)], 0),
        # The store has shrunk, perhaps by mistake.
        (160, [20] * 3, 8, None, [1, 2, 3], 1),
        (140, [21] * 6 + [0], 8, r"delete them here: \S+-0.raftkv \S+-1.raftkv; no backup", [*range(7)], 0),
        (160, [21], 8, r"delete them here: \S+-0.raftkv; no backup", [0], 0),
        (160, [21, 10, 10], 8, None, [0, 2, 3], 1),
        (160, [21] * 3, 3, None, [1, 2, 3], 0),
        (140, [21] * 3, 3, "over twice as large", [0, 1, 2], 0),
    ],
)
def test_only_a_complete_backup_displaces_others(
    free_mib, earlier, keep, error, left, warnings, tmp_path, monkeypatch, capsys
):
    paths = [tmp_path / f"2026Z-{CLUSTER.hex()}-{index}.raftkv" for index in range(len(earlier) + 1)]
    for path, mib in zip(paths, earlier, strict=False):
        with path.open("wb") as file:
            file.truncate(mib << 20)

    client = stand_in(monkeypatch, free_mib, paths[-1], SIZE, breaks_off=error == "broken off")
    metrics = tmp_path / "backup.prom"
    with pytest.raises(NotApplied, match=error) if error else nullcontext():
        backup(client, bytes(tmp_path), keep, metrics)
    assert [index for index, path in enumerate(paths) if path.exists()] == left
    assert (metrics.exists(), capsys.readouterr().err.count(" early,")) == (not error, warnings)


def compressed_backups(folder, plain_size):
    """Write five backups of 3 MiB, and return their paths with that of the next one."""
    paths = [folder / f"2026Z-{CLUSTER.hex()}-{index}.raftkv.zst" for index in range(6)]
    compressor = zstd.ZstdCompressor()
    compressor.set_pledged_input_size(plain_size)
    start = compressor.compress(b"RAFTSNAP", compressor.FLUSH_BLOCK)
    for path in paths[:-1]:
        with path.open("wb") as file:
            file.write(start)
            file.truncate(3 << 20)
    return paths


@pytest.mark.parametrize(("new_mib", "deleted"), [(2, 0), (3, 1), (5, 1), (6, 2), (10, 3)])
def test_compressed_backup_displaces_only_as_much_as_it_takes(new_mib, deleted, tmp_path, monkeypatch):
    paths = compressed_backups(tmp_path, SIZE)
    backup(stand_in(monkeypatch, 160, paths[-1], new_mib << 20), bytes(tmp_path), 8, compress=True)
    assert sorted(tmp_path.iterdir()) == paths[deleted:]


@pytest.mark.parametrize("plain_size", [3 * SIZE, None])
def test_compressed_backups_that_may_have_many_more_keys_are_not_displaced(plain_size, tmp_path, monkeypatch):
    paths = compressed_backups(tmp_path, plain_size)
    with pytest.raises(NotApplied, match="over twice as large"):
        backup(stand_in(monkeypatch, 160, paths[-1], SIZE), bytes(tmp_path), 8)
    assert sorted(tmp_path.iterdir()) == paths[:-1]
