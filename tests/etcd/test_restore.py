"""A cluster that is restored from etcd's snapshot gives the same responses as etcd gave."""

import shutil
from contextlib import closing, contextmanager

import pytest

from raftkv.__main__ import main
from raftkv.wire.etcd import rpc_pb2 as rpc
from tests.harness.etcd.comparison import ETCD, Reference, Server
from tests.harness.etcd.snapshots import SAMPLES, add_users, log_in, responses_of, save, unpacked, write_at_random
from tests.support.long_tests import LONG, slow_test
from tests.support.processes import Cluster, wait_until
from tests.support.settings import STEADY


@contextmanager
def restored(snapshot, directory):
    with Cluster(directory, 1, STEADY, is_forked=True) as cluster:
        assert main(["restore", str(snapshot), "1", *cluster.addresses, "--data-dir", str(cluster[1].data_dir)]) == 0
        cluster[1].start()
        with closing(Server(cluster.addresses[0])) as server:
            login = rpc.AuthenticateRequest(name="root", password="secret")
            wait_until(lambda: not isinstance(server.ask(login), tuple), "root logs in", 60)
            yield server


@pytest.mark.parametrize("sample", SAMPLES, ids=lambda path: path.name)
def test_sample_of_etcd_has_its_keys_history_leases_and_users(sample, tmp_path):
    files = unpacked(sample)
    (tmp_path / "snapshot").write_bytes(files["snapshot"])
    with restored(tmp_path / "snapshot", tmp_path / "cluster") as ours:
        assert responses_of(ours) == files["answers"].decode().split("\n")


@slow_test
@pytest.mark.skipif(ETCD is None or shutil.which("etcdctl") is None, reason="etcd is not installed")
@pytest.mark.parametrize("seed", range(8 if LONG else 2))
def test_random_data_stays_the_same_from_etcd_to_raftkv_and_back(seed, tmp_path):
    with closing(Reference()) as etcd:
        write_at_random(etcd, seed, 150)
        add_users(etcd)
        save(etcd, tmp_path / "in")
        with restored(tmp_path / "in", tmp_path / "first") as ours:
            assert responses_of(ours) == responses_of(etcd)
            for server in (etcd, ours):
                log_in(server)
                write_at_random(server, seed // 2 + 100, 50)
            save(ours, tmp_path / "out")
        expected = responses_of(etcd)
    with closing(Reference(tmp_path / "out")) as back:
        assert responses_of(back) == expected
    with restored(tmp_path / "out", tmp_path / "second") as again:
        assert responses_of(again) == expected
