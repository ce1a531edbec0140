"""The last release opens the directories that this version has written, and this version opens them again."""

import pytest

from tests.harness.nemesis.data_faults import empty, wait_healed
from tests.support.processes import Cluster
from tests.support.releases import LAST_RELEASE, program_of

SETTINGS = {"SEGMENT_BYTES": 1 << 15, "SNAPSHOT_LOG_BYTES": 1 << 16, "KEPT_LOG_BYTES": 1 << 14}


@pytest.mark.builtin_transport  # the release has no other
def test_directories_go_to_the_last_release_and_back(tmp_path):
    """The release writes past the padding, and leaves the commit mark behind: neither may look like damage.

    Node 3 stays with the release. Once all members are upgraded, they raise the version of the state machine."""
    written = {}
    with Cluster(tmp_path / "cluster", settings=SETTINGS) as cluster:
        present, released = cluster.program, [str(program_of(LAST_RELEASE, tmp_path / "released"))]
        command = cluster[3].command()
        cluster[3].command = lambda: [command[0], *released, *command[1 + len(present) :]]
        cluster.has_settings = False
        cluster.start(cluster.nodes[1:])  # two new nodes would found a cluster that the old one can't join
        cluster.leader(60)
        for turn, program in enumerate((present, released, present)):
            cluster.program = program
            cluster.start()
            with cluster.client(timeout=30.0) as client:
                assert {key: client.get(key) for key in written} == written
                for key in (f"{turn}/{number}" for number in range(50)):
                    written[key] = key.encode() * 500
                    client.set(key, written[key])
            if program is present:  # so the log also has the entries of a repair
                node = min(cluster.followers(), key=lambda node: node.id)
                assert wait_healed(cluster)
                node.kill()
                empty(node)
                node.start()
                assert wait_healed(cluster)
            cluster.wait_caught_up()
            cluster.kill()
            assert not list(cluster.directory.glob("node-*/damaged-*"))
