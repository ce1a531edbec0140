"""Members of 1.3.0 report no backlog. They count as up to date, and hand over to members that report one."""

import pytest

from tests.nemesis.measure_priority import seconds_until_it_leads
from tests.support.long_tests import slow_test
from tests.support.processes import Cluster, unexpected_in
from tests.support.releases import BEFORE_BACKLOGS, program_of

pytestmark = [slow_test, pytest.mark.builtin_transport]


@pytest.mark.parametrize("old", [[1], [2, 3]], ids=["old is preferred", "new is preferred"])
def test_leadership_passes_between_the_versions_by_priority_and_at_a_stop(old, tmp_path):
    """test_mixed_versions.py has named transfers."""
    release = program_of(BEFORE_BACKLOGS, tmp_path / "released")
    with Cluster(tmp_path, 3, {"ELECTION_TIMEOUT": 1}) as cluster:
        cluster.launcher = lambda node: ("env", f"RAFTKV_LEADER_PRIORITY={int(node.id == 1)}")
        for id in old:
            command = [str(release) if word.endswith("raft_node.py") else word for word in cluster[id].command()]
            assert str(release) in command
            cluster[id].command = command.copy
        cluster.start([cluster[2], cluster[3]])
        cluster.leader(60)
        cluster[1].start()
        seconds_until_it_leads(cluster, cluster[1])
        assert "has handed over to node" in cluster[1].stop().stderr
        with cluster.client(60) as client:
            assert client.get("k") == b"v"
        assert not any(unexpected_in(node.whole_log) for node in cluster.nodes)
