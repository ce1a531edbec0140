"""The two forms of a backup's file. tests/modules/tools/shell/test_compressed_backups.py has the commands."""

from compression import zstd

import pytest

from raftkv.core.storage.compressed_backup import new_compressor, opened_backup, plain_size
from raftkv.core.storage.interface import Damaged

PLAIN = bytes(range(256)) * 100
SKIPPABLE_FRAME = b"\x50\x2a\x4d\x18" + bytes(4)


def compressed(has_size=True):
    compressor = new_compressor()
    compressor.set_pledged_input_size(len(PLAIN) if has_size else None)
    return compressor.compress(PLAIN) + compressor.flush()


@pytest.mark.parametrize(
    ("data", "size_in_header"),
    [
        pytest.param(PLAIN, len(PLAIN), id="plain"),
        pytest.param(compressed(), len(PLAIN), id="compressed"),
        pytest.param(compressed(has_size=False), None, id="without-size"),
        pytest.param(SKIPPABLE_FRAME + zstd.compress(PLAIN), None, id="after-skippable-frame"),
    ],
)
def test_each_form_has_the_same_content(tmp_path, data, size_in_header):
    path = tmp_path / "backup"
    path.write_bytes(data)
    assert plain_size(path) == size_in_header
    with opened_backup(str(path)) as backup:
        assert backup.size == len(PLAIN)
        assert backup.read(20_000, 300) == PLAIN[20_000:20_300]
        assert backup.read(1, 2) == PLAIN[1:3]


def test_size_is_unknown_if_the_header_is_cut_off(tmp_path):
    path = tmp_path / "backup"
    path.write_bytes(compressed()[:5])
    assert plain_size(path) is None


@pytest.mark.parametrize(("checksum", "problem"), [(b"", "cut off"), (bytes(4), "checksum")], ids=["missing", "wrong"])
def test_file_without_the_right_checksum_is_damaged(tmp_path, checksum, problem):
    path = tmp_path / "backup"
    path.write_bytes(compressed()[:-4] + checksum)
    with opened_backup(str(path)) as backup, pytest.raises(Damaged, match=problem):
        _ = backup.size
