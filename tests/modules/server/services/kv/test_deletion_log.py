"""A node logs large deletions."""

import re

from raftkv import Absent, Delete, Put
from raftkv.server.services.kv.deletion_log import Deletion, DeletionLog
from raftkv.testing import RaftCluster
from tests.support.etcd_calls import Calls
from tests.support.long_tests import slow_test
from tests.support.processes import wait_until


def test_flood_is_summed_up_in_one_line_a_minute(caplog):
    now = 0
    log = DeletionLog(lambda: now)
    for revision in range(1000):
        log.add(Deletion(9000 if revision == 500 else 100, revision, "a\nb", "all keys"))
        log.tick()
    assert len(caplog.messages) == 10
    now = 60
    log.tick()
    log.add(Deletion(100, 2000, "", "all keys"))
    assert caplog.messages[10:] == [
        "further large deletions after revision 10: 990; the largest: "
        "user 'a\\nb' has deleted 9000 keys (all keys); the revision before is 500",
        "a client has deleted 100 keys (all keys); the revision before is 2000",
    ]


@slow_test
def test_each_way_to_delete_a_range_is_logged_once_with_the_revision_before():
    with RaftCluster(3, settings={"ELECTION_TIMEOUT": 3}) as cluster, Calls(cluster.followers()[0].address) as etcd:
        client, keys = cluster.client(), {"key": b"a/", "range_end": b"a0"}
        ways = [
            lambda: client.delete_prefix("a/"),
            lambda: client.transaction(Absent("a/0"), Delete(prefix="b"), [Put("c", ""), Delete(prefix="a/")]),
            lambda: etcd.KV.DeleteRange(**keys),
            lambda: etcd.KV.DeleteRange(**keys, prev_kv=True),
            lambda: etcd.KV.Txn(success=[{"request_txn": {"success": [{"request_delete_range": keys}]}}]),
        ]
        expected = []
        for delete in ways:
            for count in 99, 100:
                revision = client.transaction(then=[Put(f"a/{n}", bytes(1000)) for n in range(count)]).revision
                delete()
            expected.append(f"100 keys (all keys that begin with 'a/'); the revision before is {revision}")

        def logged():
            return re.findall(r"a client (?:has deleted|begins to delete) (.*)", cluster.logs(1000))

        wait_until(lambda: len(logged()) >= len(ways), "all are logged")
        assert sorted(logged()) == sorted(expected)
