"""The installed commands: serve, backup and restore, and those that refuse to run."""

import re

import pytest

from raftkv import Client
from tests.support.ports import free_addresses, free_ports_in_a_row
from tests.windows.console import RAFTKV, RAFTKV_NODE
from tests.windows.moved_data import ALL_BYTES
from tests.windows.process_tree import leaving_no_orphans


def test_serve_keeps_its_data_and_leaves_no_process_after_a_kill_or_ctrl_c(start):
    port = free_ports_in_a_row(5)

    def serve():
        program = start(RAFTKV, "serve", "--nodes", 5, "--port", port)
        program.wait_for("node 5 ready on")
        return program

    client = RAFTKV, f"127.0.0.1:{port}", "--timeout=60"
    program = serve()
    assert start(*client, "SET", "colour", "light blue").finish() == "OK\n"
    with leaving_no_orphans(program.process.pid, at_least=6):
        program.kill()
    program = serve()
    assert start(*client, "GET", "colour").finish() == "light blue\n"
    with leaving_no_orphans(program.process.pid, at_least=6):
        program.stop()
    assert "has ended with status" not in program.log


def test_node_refuses_the_directory_and_the_port_of_a_running_one(start):
    [address] = free_addresses(1)
    first = start(RAFTKV_NODE, 1, address)
    first.wait_for("ready on")
    for options, named in (["--listen", *free_addresses(1)], "node-1"), (["--data-dir", "other"], address):
        second = start(RAFTKV_NODE, 1, address, *options)
        second.finish(1)
        [line] = second.log.splitlines()
        assert named in line
    first.stop()


def test_backup_is_restored_as_a_new_cluster(start, directory):
    old, *new = free_addresses(4)
    node = start(RAFTKV_NODE, 1, old, "--data-dir", "old")
    node.wait_for("ready on")
    with Client(old, timeout=60) as client:
        client.set("before", ALL_BYTES)
        start(RAFTKV, old, "BACKUP", backup := directory / "backup").finish()
        client.set("after", "lost")
    node.stop()

    printed = start(RAFTKV, "restore", backup, 1, *new).finish()
    options = re.search(r"--cluster-id \w+ --bump-revision \d+", printed)[0].split()
    start(RAFTKV, "restore", backup, 2, *new, *options).finish()
    start(RAFTKV, "restore", backup, 3, *new, *options).finish()
    for node in [start(RAFTKV_NODE, id, *new) for id in (1, 2, 3)]:
        node.wait_for("ready on")
    with Client(new, timeout=60) as client:
        assert client.get("before") == ALL_BYTES
        assert client.set_if_absent("after", "new")


@pytest.mark.parametrize(
    "line",
    [
        "raftkv.exe setup cluster {0}",
        "raftkv.exe apply cluster",
        "raftkv-etcd.exe --listen-client-urls=http://{0} --listen-peer-urls=http://{1}",
    ],
    ids=["setup", "apply", "etcd"],
)
def test_commands_for_production_point_to_wsl(start, directory, line):
    name, *words = line.format(*free_addresses(2)).split()
    program = start(RAFTKV.with_name(name), *words)
    program.finish(1)
    [message] = program.log.splitlines()
    assert "WSL" in message
    assert [path for path in directory.iterdir() if path.is_dir()] == []
