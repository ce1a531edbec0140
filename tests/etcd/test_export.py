"""etcd restores a snapshot of raftkv, and goes on working with it as raftkv does."""

import random
from contextlib import closing

import pytest

from raftkv.wire.etcd import rpc_pb2 as rpc
from tests.harness.etcd.bolt_rules import check_database
from tests.harness.etcd.comparison import Reference, Server
from tests.harness.etcd.snapshots import ALL, write_at_random
from tests.support.etcd_program import ETCD_35, Machine, needs_etcd_35
from tests.support.long_tests import LONG, slow_test
from tests.support.processes import Cluster
from tests.support.settings import STEADY

ONE_LEAF_MORE_THAN_A_BRANCH = 200


def done(server, request):
    response = server.ask(request)
    assert not isinstance(response, tuple), response
    return response


def fill(server, count):
    for number in range(count):
        done(server, rpc.PutRequest(key=b"filler/%d" % (number % 150), value=b"v" * 1500))


def compact_at_a_deletion(server, rng):
    """Returns the revision."""
    done(server, rpc.PutRequest(key=b"gone"))
    changes = [rpc.RequestOp(request_delete_range={"key": b"gone"}), rpc.RequestOp(request_put={"key": b"beside"})]
    revision = done(server, rpc.TxnRequest(success=rng.sample(changes, rng.choice([1, 2])))).header.revision
    done(server, rpc.CompactionRequest(revision=revision, physical=True))
    return revision


def assert_same(ours, etcd, oldest):
    for request in (
        rpc.WatchCreateRequest(**ALL, start_revision=oldest, prev_kv=True),
        rpc.RangeRequest(**ALL, revision=oldest),
        rpc.RangeRequest(**ALL),
        rpc.LeaseLeasesRequest(),
    ):
        assert done(etcd, request) == done(ours, request)


@slow_test
@needs_etcd_35
@pytest.mark.parametrize("seed", range(20 if LONG else 3))
def test_etcd_compacts_deletes_writes_defragments_and_restarts_with_a_random_export(seed, tmp_path):
    rng, file, oldest = random.Random(seed), tmp_path / "export.db", 1
    with Cluster(tmp_path / "cluster", 1, STEADY, is_forked=True) as cluster, Machine(tmp_path / "machine") as machine:
        cluster[1].start()
        with closing(Server(cluster.addresses[0])) as ours:
            if seed:
                write_at_random(ours, 2 * seed, rng.randrange(100))
                oldest = compact_at_a_deletion(ours, rng) if seed % 3 else oldest
            fill(ours, rng.choice([0, rng.randrange(450)]) if seed else ONE_LEAF_MORE_THAN_A_BRANCH)
            machine.run(ETCD_35 / "etcdctl", "--endpoints", ours.address, "snapshot", "save", file)
            check_database(file.read_bytes()[:-32])
            with closing(Reference(file, ETCD_35)) as etcd:
                assert_same(ours, etcd, oldest)
                for server in (ours, etcd):
                    compact_at_a_deletion(server, random.Random(seed))
                    done(server, rpc.DeleteRangeRequest(key=b"filler/", range_end=b"filler/5"))
                    write_at_random(server, 2 * seed + 100, 30)
                    oldest = done(server, rpc.PutRequest(key=b"last")).header.revision
                    done(server, rpc.CompactionRequest(revision=oldest, physical=True))
                    done(server, rpc.DefragmentRequest())
                etcd.restart()
                assert_same(ours, etcd, oldest)
