"""An old cluster: its indexes, terms and revisions pass the limits of 32-bit numbers while it works."""

from dataclasses import replace

import pytest

from raftkv import Client
from raftkv.core.state.machine import StateMachine
from raftkv.tools.datadir.restore import bumped, make_directory, new_cluster_id
from tests.support.long_tests import quick_test
from tests.support.nodes import QUICK, STEADY
from tests.support.processes import wait_until

WRITES = 60


@quick_test
@pytest.mark.parametrize("limit", [2**31, 2**32])
def test_a_cluster_works_while_its_counters_pass_the_limit(new_members, tmp_path, limit):
    members = new_members(3, replace(STEADY, snapshot_log_entries=20, kept_log_bytes=1, segment_bytes=4096))
    first = limit - WRITES // 2
    term = limit - 2
    state = replace(bumped(StateMachine().freeze(), first), applied_index=first, applied_term=term)
    cluster_id = new_cluster_id(b"", members.addresses)
    for id in members.addresses:
        make_directory(str(tmp_path / str(id)), state, term, id, members.addresses, cluster_id)
    members.start()
    leader = members.elect(1)
    assert leader.status().last_log_index < limit
    assert leader.state.revision < limit
    assert leader.status().term == limit - 1

    members.stop(3)
    keys = [b"keys/%02d" % n for n in range(WRITES)]
    with Client([*members.addresses.values()], timeout=30) as client:
        with client.lock("lock") as early:
            early_token = early.token
        before = leader.state.revision
        for key in keys:
            client.set(key, key * 100, ttl=3600)
        with client.lock("lock") as late:
            assert early_token < limit < late.token
        with client.watch(prefix="keys/", revision=before + 1) as watch:
            events = [next(watch) for _ in keys]
        assert [event.key for event in events] == keys
        assert [event.revision for event in events] == [*range(events[0].revision, events[0].revision + WRITES)]
        assert events[0].revision < limit < events[-1].revision
        client.queue("jobs").put("job")

        wait_until(lambda: leader.status().first_log_index > limit, "the log is compacted beyond the limit")
        members.start(3)
        members.wait_until_equal()
        assert members.nodes[3].status().snapshot_index > limit
        for id in 2, 3:
            assert client.transfer_leadership(id) == id
        assert members.nodes[3].status().term == limit + 1

    members.stop(1, 2, 3)
    members.config = QUICK
    members.start()
    with Client([*members.addresses.values()], timeout=30) as client:
        assert [client.get(key) for key in keys] == [key * 100 for key in keys]
        job = client.queue("jobs").take()
        assert job.value == "job"
        job.ack()
    members.wait_until_equal()
