"""The commands of "Coming from etcd" take a key from etcd to three members, add a fourth, and go back."""

import re
import shutil
from contextlib import ExitStack, closing

import pytest

from raftkv import Client
from raftkv.wire.etcd import rpc_pb2 as rpc
from tests.harness.etcd.comparison import ETCD, Reference
from tests.support.etcd_calls import Calls
from tests.support.etcd_program import Machine
from tests.support.long_tests import slow_test
from tests.support.processes import ROOT, free_addresses, wait_until


@slow_test
@pytest.mark.skipif(ETCD is None or shutil.which("etcdctl") is None, reason="etcd is not installed")
def test_commands_move_the_data_in_and_out(tmp_path):
    page = (ROOT / "docs/operating/coming-from-etcd.md").read_text(encoding="utf-8")
    if shutil.which("etcdutl") is None:
        page = page.replace("etcdutl", "etcdctl")
    save, variables, restore, link, start, check, add, leave = re.findall(r"```sh\n(.*?)```", page, re.DOTALL)

    def run(number, block):
        """The page shows the first machine."""
        block = block.replace("NAME=kv1", f"NAME=kv{number}").replace("/var/lib/etcd", "lib").replace("/usr/bin", "bin")
        block = block.replace("urls http://10.0.0.1", f"urls http://10.0.0.{number}")
        block = re.sub(r"10\.0\.0\.(\d):(\d+)", lambda found: addresses[found[2]][int(found[1]) - 1], block)
        return machines[number].start("bash", "-ec", block)

    def succeeds(program):
        assert program.process.wait(120) == 0, program.output

    with ExitStack() as running:
        machines = {number: running.enter_context(Machine(tmp_path / str(number))) for number in (1, 2, 3, 4)}
        with closing(Reference()) as etcd:
            addresses = {"2379": [etcd.address, *free_addresses(3)], "2380": free_addresses(4)}
            revision = etcd.ask(rpc.PutRequest(key=b"from", value=b"etcd")).header.revision
            succeeds(run(1, save))
        for number in 1, 2, 3:
            (tmp_path / f"{number}/lib/default/member").mkdir(parents=True)
            machines[number].etcd.unlink()
            machines[number].etcd.symlink_to(ETCD)
            if number > 1:
                shutil.copy(tmp_path / "1/etcd.db", tmp_path / str(number))
        for node in [run(number, variables + restore + link + start) for number in (1, 2, 3)]:
            node.ready()
        with Client(addresses["2379"][:3], timeout=120) as client:
            assert client.entry("from")[1:3] == (b"etcd", revision)
            client.set("to", "etcd again")
        succeeds(run(1, check))
        with Calls(addresses["2379"][0]) as first:

            def names():
                return sorted(member.name for member in first.Cluster.MemberList().members if not member.isLearner)

            wait_until(lambda: names() == ["kv1", "kv2", "kv3"], "the members have names")
            run(4, add).ready()
            wait_until(lambda: names() == ["kv1", "kv2", "kv3", "kv4"], "the new member has a vote")
        succeeds(run(1, leave))
    assert (tmp_path / "1/restored.etcd/member/snap/db").exists()
    with closing(Reference(tmp_path / "1/raftkv.db")) as etcd:
        assert [each.value for each in etcd.ask(rpc.RangeRequest(key=b"a", range_end=b"z")).kvs] == [
            b"etcd",
            b"etcd again",
        ]
