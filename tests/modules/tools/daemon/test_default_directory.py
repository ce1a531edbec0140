"""A node that is started again from another working directory does not begin an empty store."""

import os
import shlex
import shutil
import subprocess
import sys
from contextlib import contextmanager
from pathlib import Path

import pytest

import raftkv
from raftkv import Client
from raftkv.core.raft.types import Entry, EntryKind, HardState
from raftkv.core.storage import Storage, StorageError
from raftkv.tools.console.state_folder import state_folder
from raftkv.tools.daemon.default_directory import DefaultDirectory
from tests.support.long_tests import slow_test
from tests.support.ports import free_addresses
from tests.support.processes import ROOT, run

MEMBERS = {1: "localhost:1", 2: "localhost:2"}
DEFAULT = Path("data", "node-1")


@pytest.fixture
def former(tmp_path, monkeypatch):
    """A remembered directory with data. The working directory is another one."""
    for name in "first", "second":
        (tmp_path / name).mkdir()
    monkeypatch.chdir(tmp_path / "first")
    write_data(DEFAULT)
    DefaultDirectory(DEFAULT, MEMBERS).remember(DEFAULT)
    monkeypatch.chdir(tmp_path / "second")
    return tmp_path / "first" / DEFAULT


def write_data(directory):
    with Storage(directory, member_id=1, members=MEMBERS) as storage:
        storage.persist(HardState(1), [Entry(1, 1, EntryKind.NO_OP)], 0)


def refusal(path=DEFAULT, members=MEMBERS):
    try:
        DefaultDirectory(path, members).check()
    except StorageError as error:
        return str(error)
    return ""


def test_directory_without_entries_is_refused_however_the_addresses_are_spelled(former):
    assert str(former) in refusal(members={2: "127.0.0.1:2", 1: "LOCALHOST:1"})
    Storage(DEFAULT, member_id=1, members=MEMBERS).close()
    assert str(former) in refusal()


def test_directory_with_data_of_its_own_is_accepted(former):
    write_data(DEFAULT)
    assert not refusal()


def test_other_ids_addresses_and_installations_are_not_affected(former, monkeypatch, tmp_path):
    assert not refusal(path=Path("data", "node-2"))
    assert not refusal(members={1: "localhost:1"})
    monkeypatch.setattr(raftkv, "__file__", str(tmp_path / "clone" / "raftkv" / "__init__.py"))
    assert not refusal()


def test_remembered_directory_that_is_deleted_or_has_no_entries_blocks_nothing(former):
    shutil.rmtree(former)
    assert not refusal()
    Storage(former, member_id=1, members=MEMBERS).close()
    assert not refusal()


def test_remembered_directory_that_is_damaged_still_counts(former):
    (former / "identity").unlink()
    assert str(former) in refusal()


@pytest.mark.parametrize("content", [b"", b"\0\xff", b"/\0"])
def test_damaged_record_is_replaced(former, monkeypatch, content):
    [record] = (state_folder() / "data-directories").iterdir()
    record.write_bytes(content)
    assert not refusal()
    write_data(DEFAULT)
    DefaultDirectory(DEFAULT, MEMBERS).remember(DEFAULT)
    monkeypatch.chdir(former)
    assert "second" in refusal()


def test_check_is_skipped_if_the_state_folder_cannot_be_written(former, monkeypatch, tmp_path):
    monkeypatch.setenv("XDG_STATE_HOME", str(former / "identity"))
    write_data(DEFAULT)
    DefaultDirectory(DEFAULT, MEMBERS).remember(DEFAULT)
    monkeypatch.chdir(tmp_path)
    assert not refusal()


@contextmanager
def running(command, directory, address):
    with subprocess.Popen(command, cwd=directory, stdout=subprocess.PIPE, stderr=subprocess.DEVNULL) as process:
        try:
            assert b"ready" in process.stdout.readline()
            with Client([address], timeout=60) as client:
                yield client
        finally:
            process.terminate()


@slow_test
@pytest.mark.parametrize("program", ["raftkv-node", "serve"])
def test_start_from_another_working_directory_is_refused_and_both_ways_on_work(tmp_path, program):
    [address] = free_addresses(1)
    command = [sys.executable, str(ROOT / "raft_node.py"), "1", address]
    if program == "serve":
        command = [sys.executable, str(ROOT / "client.py"), "serve", "--port", address.rpartition(":")[2]]
    first = tmp_path / "my project"
    second = tmp_path / "elsewhere"
    first.mkdir()
    second.mkdir()
    with running(command, first, address) as client:
        client.set("order", "paid")

    refused = run(command, second)
    assert refused.status == 1
    [line] = refused.stderr.splitlines()
    assert not os.listdir(second)
    if program == "raftkv-node":
        assert run([*command, "--check"], second).stderr == refused.stderr

    keep, afresh = (shlex.split(way.partition(", add ")[2]) for way in line.split("; ")[1:])
    with running([*command, *keep], second, address) as client:
        assert client.get("order") == b"paid"
    with running([*command, *afresh], second, address) as client:
        assert client.get("order") is None
        client.set("order", "new")
    assert f"has data in {second}" in run(command, tmp_path).stderr
    for directory, value in (second, b"new"), (first, b"paid"):
        with running(command, directory, address) as client:
            assert client.get("order") == value
