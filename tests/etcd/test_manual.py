"""The commands of docs/coming-from-etcd.md take a key from etcd to three members, and back."""

import os
import re
import shutil
import signal
import subprocess
import sys
from contextlib import ExitStack, closing
from pathlib import Path

import pytest

from raftkv import Client
from raftkv.wire.etcd import rpc_pb2 as rpc
from tests.etcd.comparison import ETCD, Reference
from tests.support.long_tests import slow_test
from tests.support.processes import ROOT, free_addresses


@slow_test
@pytest.mark.skipif(ETCD is None or shutil.which("etcdctl") is None, reason="etcd is not installed")
def test_commands_move_the_data_in_and_out(tmp_path):
    environment = {**os.environ, "PATH": f"{Path(sys.executable).parent}:{os.environ['PATH']}", "ETCDCTL_API": "3"}
    environment |= {"ETCDCTL_DIAL_TIMEOUT": "60s", "ETCDCTL_COMMAND_TIMEOUT": "60s"}
    page = (ROOT / "docs/coming-from-etcd.md").read_text(encoding="utf-8")
    if shutil.which("etcdutl") is None:
        page = page.replace("etcdutl", "etcdctl")

    def start(block, **variables):
        return subprocess.Popen(
            ["bash", "-ec", block], cwd=tmp_path, env=environment | variables, start_new_session=True
        )

    with closing(Reference()) as etcd:
        addresses = [etcd.address, *free_addresses(2)]
        for number, address in enumerate(addresses, 1):
            page = page.replace(f"10.0.0.{number}:2379", address)
        save, restore, check, leave = re.findall(r"```sh\n(.*?)```", page, re.DOTALL)
        revision = etcd.ask(rpc.PutRequest(key=b"from", value=b"etcd")).header.revision
        assert start(save).wait() == 0
    with ExitStack() as running:
        for id in "123":
            machine = running.enter_context(start(restore, ID=id))
            running.callback(os.killpg, machine.pid, signal.SIGKILL)
        with Client(addresses, timeout=120) as client:
            assert client.entry("from")[1:3] == (b"etcd", revision)
            client.set("to", "etcd again")
        assert start(check).wait() == 0
        assert start(leave).wait() == 0
    assert (tmp_path / "restored.etcd/member/snap/db").exists()
    with closing(Reference(tmp_path / "raftkv.db")) as etcd:
        assert [each.value for each in etcd.ask(rpc.RangeRequest(key=b"a", range_end=b"z")).kvs] == [
            b"etcd",
            b"etcd again",
        ]
