"""The log of `raftkv-etcd`: its JSON, the lines for launchers, and the rotation of its files."""

import gzip
import json
import os
from contextlib import closing
from datetime import datetime
from pathlib import Path

import pytest

from raftkv.tools.etcd.rotation import RotatingFile, Rotation, parse_rotation
from tests.support.etcd_program import READY, Machine
from tests.support.long_tests import long_test
from tests.support.processes import free_addresses, wait_until


def large_line(number):
    return f"{number}".ljust(600_000) + "\n"


def write(path, rotation, *lines):
    with closing(RotatingFile(path, rotation)) as file:
        for line in lines:
            file.write(line)


def test_rotation_keeps_whole_lines_in_the_newest_files(tmp_path):
    foreign = tmp_path / "etcd-events.log"
    foreign.touch()
    rotation = parse_rotation('{"MaxSize": 1, "maxbackups": 2, "compress": true}', "")
    write(tmp_path / "etcd.log", rotation, *map(large_line, range(5)))

    def backups():
        return sorted(tmp_path.glob("etcd-2*"))

    wait_until(lambda: [path.suffix for path in backups()] == [".gz", ".gz"], "two compressed files are left")
    assert [gzip.decompress(path.read_bytes()).decode() for path in backups()] == [large_line(2), large_line(3)]
    assert ((tmp_path / "etcd.log").read_text(), foreign.exists()) == (large_line(4), True)


def test_old_files_are_deleted_at_the_start(tmp_path):
    old, young = (tmp_path / f"etcd-2026-01-0{day}T00-00-00.000.log" for day in (1, 2))
    for path in old, young:
        path.touch()
    os.utime(old, (0, 0))
    write(tmp_path / "etcd.log", Rotation(maxage=14))
    wait_until(lambda: not old.exists(), "the old file is deleted")
    assert young.exists()


def test_size_counts_what_an_earlier_start_has_written(tmp_path):
    for number in range(2):
        write(tmp_path / "etcd.log", Rotation(maxsize=1), large_line(number))
    assert sorted(path.read_text() for path in tmp_path.iterdir()) == [large_line(0), large_line(1)]


@pytest.mark.skipif(not Path("/dev/full").exists(), reason="there is no /dev/full")
def test_full_disk_only_loses_the_line(capsys):
    write(Path("/dev/full"), None, "line\n")
    assert capsys.readouterr().err == ""


@long_test
def test_each_line_is_json_with_etcds_keys(tmp_path):
    with Machine(tmp_path) as machine:
        urls = ["--listen-client-urls=http://127.0.0.1:0", "--listen-peer-urls=http://127.0.0.1:0"]
        node = machine.start("etcd", *urls, "--enable-v2").ready()
        wait_until(lambda: "serving client traffic" in node.output, "it names its port")
        lines = [json.loads(line) for line in node.output.splitlines()]
        [address] = [line["address"] for line in lines if "address" in line]
        assert machine.run("raftkv", address, "-c", "SET key value") == "OK\n"
        second = machine.start(
            "etcd", "--name=b", urls[1], f"--listen-client-urls=http://{address}", "--log-outputs=b.log"
        )
        assert second.process.wait(60) == 1
    assert all(datetime.strptime(line["ts"], "%Y-%m-%dT%H:%M:%S.%f%z") and line["caller"] for line in lines)
    levels = {line["msg"].partition(":")[0]: line["level"] for line in lines}
    assert (levels["ignores --enable-v2"], levels[READY]) == ("warn", "info")
    assert "remote peer" not in node.output
    assert (tmp_path / "b.log").read_text() == second.output
    assert "cannot listen" in json.loads(second.output)["msg"]


@long_test
def test_line_about_a_peer_appears_only_in_a_cluster_that_works(tmp_path):
    """Bitnami's script starts a member, and waits for this line or for that of a removed member."""
    line, peers = "established TCP streaming connection with remote peer", free_addresses(2)
    common = ["--listen-client-urls=http://127.0.0.1:0", f"--initial-cluster=a=http://{peers[0]},b=http://{peers[1]}"]
    with Machine(tmp_path) as machine:
        a = machine.start("etcd", "--name=a", f"--listen-peer-urls=http://{peers[0]}", *common, "--log-format=console")
        wait_until(lambda: "ready on" in a.output, "it listens")
        assert line not in a.output
        b = machine.start("etcd", "--name=b", f"--listen-peer-urls=http://{peers[1]}", *common)
        assert f"INFO {line}\n" in a.ready().output
        assert f'"msg":"{line}"' in b.ready().output
