"""Random requests get the same responses from etcd and from our nodes (comparison.py)."""

import contextlib
import random
import shutil

import pytest

from raftkv.wire.etcd import rpc_pb2 as rpc
from tests.harness.etcd.comparison import ETCD, Reference, Server, compare, etcdctl
from tests.harness.etcd.generator import Generator
from tests.support.long_tests import LONG, slow_test, slow_variants
from tests.support.processes import Cluster


@pytest.mark.skipif(ETCD is None, reason="etcd is not installed")
@pytest.mark.parametrize(("seed", "members"), [(1, 1), (2, 3)] if not LONG else [(1, 1), (2, 3), (3, 1), (4, 3)])
@slow_variants
def test_random_requests_get_the_same_responses_as_from_etcd(seed, members):
    assert compare(seed, 800 if LONG else 400, members) is None


@slow_test
@pytest.mark.skipif(ETCD is None or shutil.which("etcdctl") is None, reason="etcd is not installed")
def test_etcd_restores_all_revisions_and_leases_from_a_snapshot(tmp_path):
    generator = Generator(random.Random(1))
    with Cluster(tmp_path, 1, is_forked=True) as cluster, contextlib.ExitStack() as opened:
        cluster.start()
        ours = opened.enter_context(contextlib.closing(Server(cluster.addresses[0])))
        for _ in range(400):
            request = generator.request()
            if not isinstance(request, rpc.AlarmRequest):  # snapshots have none
                response = ours.ask(request)
                generator.observe(0 if isinstance(response, tuple) else response.header.revision)
        etcdctl("--endpoints", cluster.addresses[0], "snapshot", "save", str(tmp_path / "snapshot"))
        restored = opened.enter_context(contextlib.closing(Reference(str(tmp_path / "snapshot"))))
        questions = [
            *(rpc.RangeRequest(key=b"\0", range_end=b"\0", revision=r) for r in range(1, generator.revision + 1)),
            *(rpc.LeaseTimeToLiveRequest(ID=id, keys=True) for id in (101, 102, 103, -7)),
            rpc.DeleteRangeRequest(key=b"\0", range_end=b"\0", prev_kv=True),
        ]
        assert [restored.ask(question) for question in questions] == [ours.ask(question) for question in questions]
