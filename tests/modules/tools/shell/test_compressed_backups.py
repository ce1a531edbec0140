"""BACKUP --compress, and the commands that read its files."""

import errno
import json
import os
import re
import shutil
import struct
import subprocess
import sys
import tracemalloc
from compression import zstd
from pathlib import Path
from random import Random

import pytest

from raftkv.client.backup_file import make_backup
from raftkv.client.internal import cluster_of
from raftkv.core.state.snapshot_format import check
from raftkv.core.storage import StorageError
from raftkv.core.storage.compressed_backup import opened_backup, plain_size
from raftkv.core.storage.disk import disk_errors
from raftkv.core.storage.snapshot_file import SnapshotFile
from raftkv.testing import RaftCluster
from raftkv.tools.console.program import Failed
from raftkv.tools.datadir import main as datadir
from raftkv.tools.datadir import restore
from raftkv.tools.datadir.restore import memory_warning, read_backup
from raftkv.tools.shell.main import main
from tests.support.long_tests import slow_test
from tests.support.processes import ROOT, free_addresses
from tests.support.programs import run_main

SAMPLE = ROOT / "tests/modules/core/storage/samples/compressed/backup.raftkv.zst"
VALUES = {f"key/{n}": Random(n).randbytes(20_000).hex() * 3 for n in range(60)}
"""Enough for many messages, and for many blocks of zstd."""


@pytest.fixture(scope="module")
def nodes():
    with RaftCluster(1) as nodes:
        client = nodes.client()
        for key, value in VALUES.items():
            client.set(key, value)
        yield nodes


@pytest.fixture(scope="module")
def plain(nodes, tmp_path_factory):
    return Path(nodes.client().backup(tmp_path_factory.mktemp("plain")).path)


@pytest.fixture(autouse=True)
def in_empty_folder(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)


def back_up(nodes, *words):
    return run_main(main, *nodes.addresses, "BACKUP", *words)


def export(path):
    return run_main(main, *free_addresses(1), "EXPORT", "--backup", path)


def values_in(path):
    done = export(path)
    assert done.status == 0, done
    return {line["key"]: line["value"] for line in map(json.loads, done.out.splitlines())}


def read(data):
    Path("file").write_bytes(data)
    return read_backup("file", lambda *_: None)


# ---- writing ---------------------------------------------------------------------------------------------------------


@pytest.mark.parametrize("name", ["monday", "monday.zst", "."])
def test_file_ends_in_zst_and_has_the_plain_format_inside(nodes, tmp_path, name):
    done = back_up(nodes, name, "--compress")
    [made] = tmp_path.iterdir()
    assert re.fullmatch(r"(monday|\d+T[\d.]+Z-\w+-\d+\.raftkv)\.zst", made.name)
    assert done.out.decode().endswith(f" in {made.stat().st_size} bytes: {made}\n")
    assert made.stat().st_mode & 0o777 == 0o600
    size = Path("unpacked").write_bytes(zstd.decompress(made.read_bytes()))
    assert plain_size(made) == size > 3 * made.stat().st_size
    assert values_in(made) == VALUES
    assert values_in("unpacked") == VALUES


def test_standard_output_gets_the_compressed_form(nodes):
    done = back_up(nodes, "--stdout", "--compress")
    assert done.errors.endswith(b" in %d bytes\n" % len(done.out))
    Path("unpacked").write_bytes(zstd.decompress(done.out))
    assert values_in("unpacked") == VALUES


def test_output_of_a_backup_that_fails_at_its_end_is_refused(nodes, monkeypatch):
    def fail(download):
        check(download)
        raise StorageError("damaged")

    monkeypatch.setattr("raftkv.client.backup_file.check", fail)
    done = back_up(nodes, "--stdout", "--compress")
    assert done.status == 1
    with pytest.raises(Failed, match="cut off"):
        read(done.out)


def test_name_does_not_decide_the_form(nodes):
    back_up(nodes, "plain.zst")
    assert Path("plain.zst").read_bytes().startswith(b"RAFTSNAP")
    assert values_in("plain.zst") == VALUES
    back_up(nodes, "compressed", "--compress")
    assert values_in(Path("compressed.zst").rename("compressed.raftkv")) == VALUES


def test_file_with_the_added_suffix_is_not_overwritten(nodes):
    Path("monday.zst").write_text("the only copy")
    assert b"monday.zst exists already" in back_up(nodes, "monday", "--compress").out
    assert Path("monday.zst").read_text() == "the only copy"


def test_keep_counts_both_forms(nodes, tmp_path):
    made = []
    for options in [], ["--compress"], ["--compress"], [], [], ["--compress"]:
        done = back_up(nodes, tmp_path, "--keep", 2, *options)
        made.append(Path(done.out.decode().strip().rpartition(": ")[2]))
        assert sorted(tmp_path.iterdir()) == made[-2:]


@pytest.mark.parametrize("step", ["write", "finish"])
def test_full_disk_leaves_no_file(nodes, tmp_path, monkeypatch, step):
    def fail(file, *_):
        with disk_errors(file.name):
            raise OSError(errno.ENOSPC, "No space left on device")

    with monkeypatch.context() as patch:
        patch.setattr(SnapshotFile, step, fail)
        done = back_up(nodes, "monday", "--compress")
    assert done.out.endswith(b"monday.zst.part: No space left on device; no backup was made\n")
    assert not [*tmp_path.iterdir()]


def test_unfinished_file_is_private_and_ctrl_c_removes_it(nodes, tmp_path):
    def interrupt(done, size):
        if done > size // 2:
            [part] = tmp_path.iterdir()
            assert part.stat().st_mode & 0o777 == 0o600
            raise KeyboardInterrupt

    with pytest.raises(KeyboardInterrupt):
        make_backup(cluster_of(nodes.client()), "monday", interrupt, lambda *_: None, compress=True)
    assert not [*tmp_path.iterdir()]


# ---- reading ---------------------------------------------------------------------------------------------------------


def test_members_of_one_cluster_are_restored_from_different_forms(plain):
    Path("packed").write_bytes(zstd.compress(plain.read_bytes()))
    addresses = free_addresses(2)
    first = run_main(datadir.main, "restore", "packed", 1, *addresses)
    options = re.search(r"--cluster-id \w+ --bump-revision \d+", first.out.decode())[0].split()
    second = run_main(datadir.main, "restore", plain, 2, *addresses, *options)
    assert second.status == 0, second
    assert values_in("data/node-1") == VALUES


def test_file_that_is_cut_off_anywhere_is_refused():
    data = SAMPLE.read_bytes()
    for length in range(len(data)):
        with pytest.raises(Failed, match=r"^file: damaged.*; copy the original file again"):
            read(data[:length])


def test_flipped_bit_never_gives_other_data():
    data = SAMPLE.read_bytes()
    original = read(data).fingerprint
    fingerprints = []
    for offset in range(len(data)):
        changed = bytearray(data)
        changed[offset] ^= 1 << offset % 8
        try:
            fingerprints.append(read(changed).fingerprint)
        except Failed:
            continue
        assert offset < len(data) - 4, "the checksum is checked"
    assert {*fingerprints} <= {original}  # a few bits of a frame do not affect its content


@pytest.mark.parametrize("end", [b"\0", b"OK: 101 keys\n", bytes(4096), zstd.compress(b"more")], ids=len)
def test_data_after_the_end_is_refused(end):
    with pytest.raises(Failed, match="file: damaged"):
        read(SAMPLE.read_bytes() + end)


def test_file_without_its_checksum_is_refused_in_one_line_and_creates_nothing(nodes):
    back_up(nodes, "cut.zst", "--compress")
    os.truncate("cut.zst", os.path.getsize("cut.zst") - 4)
    for done in export("cut.zst"), run_main(datadir.main, "restore", "cut.zst", 1, *free_addresses(1)):
        assert (done.status, done.out) == (1, b"")
        [line] = done.errors.splitlines()
        assert b"cut.zst: damaged: the compressed data is cut off; copy the original" in line
    assert os.listdir() == ["cut.zst"]


def test_several_frames_are_read_and_a_missing_one_is_noticed(plain):
    data = plain.read_bytes()
    skippable = struct.pack("<II", 0x184D2A50, 4) + b"size"
    frames = [skippable + zstd.compress(data[start : start + 1_000_000]) for start in range(0, len(data), 1_000_000)]
    assert read(b"".join(frames)).fingerprint == read(data).fingerprint
    with pytest.raises(Failed, match="damaged at byte"):
        read(b"".join(frames[:-1]))


@pytest.mark.skipif(not shutil.which("zstd"), reason="needs the program zstd")
@pytest.mark.parametrize("option", ["-3", "--no-check", "--long", "--long=31"])
def test_files_pass_between_raftkv_and_the_zstd_program(nodes, option):
    back_up(nodes, "monday", "--compress")
    subprocess.run(["sh", "-ec", f"zstd -q -d monday.zst; cat monday | zstd {option} >again"], check=True)
    assert values_in("monday") == VALUES
    assert values_in("again") == VALUES


def test_file_that_was_compressed_twice_is_not_called_damaged():
    with pytest.raises(Failed, match="unpack it with `zstd -d` first"):
        read(zstd.compress(SAMPLE.read_bytes()))


def test_compressed_database_of_etcd_has_to_be_unpacked():
    first_page = bytes(16) + struct.pack("<I", 0xED0CDAED) + bytes(4076)
    with pytest.raises(Failed, match="unpack it with `zstd -d` first"):
        read(zstd.compress(first_page))


def test_file_is_not_decompressed_into_memory(plain):
    Path("packed").write_bytes(zstd.compress(plain.read_bytes()))
    tracemalloc.start()
    try:
        with opened_backup("packed") as backup:
            size = check(backup).size
        _, peak = tracemalloc.get_traced_memory()
    finally:
        tracemalloc.stop()
    assert peak < size // 4


def test_warning_about_memory_is_the_same_for_both_forms(plain, monkeypatch):
    Path("packed").write_bytes(zstd.compress(plain.read_bytes()))
    monkeypatch.setattr(restore, "peak_budget", lambda memory: 1 << 20)
    assert "use a larger machine" in memory_warning("packed")
    assert memory_warning("packed") == memory_warning(str(plain)).replace(str(plain), "packed")


@slow_test
def test_python_without_zstd_handles_plain_backups_and_refuses_compressed_ones(nodes):
    def run(*words):
        program = "import runpy, sys; sys.modules['_zstd'] = None; runpy.run_module('raftkv', run_name='__main__')"
        done = subprocess.run([sys.executable, "-c", program, *words], capture_output=True, text=True, check=False)
        return done.returncode, done.stdout + done.stderr

    [address] = free_addresses(1)
    assert run(*nodes.addresses, "BACKUP", "plain")[0] == 0
    assert run("restore", "plain", "1", address)[0] == 0
    for words in [*nodes.addresses, "BACKUP", "new", "--compress"], ["restore", str(SAMPLE), "2", f"2={address}"]:
        status, text = run(*words)
        assert status == 1
        [line] = text.splitlines()
        assert "this Python was built without zstd" in line
    assert sorted(os.listdir()) == ["data", "plain"]
