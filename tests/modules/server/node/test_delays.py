"""A node counts its slow applies and its late heartbeats."""

import time
from contextlib import closing

from tests.support.etcd_calls import Calls
from tests.support.nodes import STEADY, Members, metrics_of
from tests.support.processes import wait_until

SLOW, LATE = "etcd_server_slow_apply_total", "etcd_server_heartbeat_send_failures_total"


def take_long():
    until = time.monotonic() + 0.2
    wait_until(lambda: time.monotonic() > until, "the time is over")


def test_slow_entry_is_counted_and_delays_a_heartbeat(tmp_path):
    with closing(Members(tmp_path, 2, STEADY)) as members, Calls(members.addresses[1]) as calls:
        members.start()
        leader = members.elect(1)
        revision = calls.KV.Put(key=b"key").header.revision
        leader.state.before_compaction, before = take_long, metrics_of(leader)
        calls.KV.Compact(revision=revision)
        wait_until(lambda: metrics_of(leader)[SLOW] > before[SLOW], "the entry is counted")
        wait_until(lambda: metrics_of(leader)[LATE] > before[LATE], "the heartbeat is counted")
        assert metrics_of(members.nodes[2])[LATE] == 0
