"""Which backups go, and when, if a node needs their space. The disk's figures and the download are stand-ins."""

from contextlib import nullcontext
from unittest.mock import Mock

import pytest

from raftkv import NotApplied
from raftkv.client.backup_file import BackupInfo
from raftkv.tools.shell.commands.backups import backup

CLUSTER = bytes(16)
SIZE = 10 << 20
"""Such a backup needs 168 MiB of free space."""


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

    def download(place, progress, saving):
        progress(0, SIZE)
        if error == "broken off":
            raise NotApplied(error, "UNAVAILABLE")
        paths[-1].touch()
        return BackupInfo(len(earlier), 1, 0, SIZE, CLUSTER, str(paths[-1]))

    client, metrics = Mock(backup=download), tmp_path / "backup.prom"
    client._cluster.leader().status.cluster_id = CLUSTER
    monkeypatch.setattr("shutil.disk_usage", lambda _: (1 << 30, 0, free_mib << 20))
    monkeypatch.setattr("raftkv.tools.shell.commands.backup_space._node_beside", lambda *_: "node:1")
    with pytest.raises(NotApplied, match=error) if error else nullcontext():
        backup(client, bytes(tmp_path), keep, metrics)
    assert [index for index, path in enumerate(paths) if path.exists()] == left
    assert (metrics.exists(), capsys.readouterr().err.count(" early,")) == (not error, warnings)
