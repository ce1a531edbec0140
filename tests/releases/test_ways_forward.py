"""A cluster of `raftkv setup` on a release before the last one reaches this version in both ways of the manual."""

import subprocess
import sys

import pytest

from raftkv import NotApplied, __version__
from raftkv.tools.deploy.folder import read_description
from raftkv.tools.deploy.planning.observed import ObservedState
from raftkv.tools.deploy.planning.plan import plan
from raftkv.tools.deploy.rollout.membership import with_members
from tests.releases.test_secured_upgrade import start_release
from tests.support.long_tests import slow_test
from tests.support.processes import ROOT, unexpected_in, wait_until
from tests.support.releases import LAST_RELEASE, RELEASES, program_of
from tests.support.rolling import has_caught_up
from tests.support.secured_cluster import SecuredCluster, plain_environment

pytestmark = [slow_test, pytest.mark.builtin_transport]

FILL = """
client.users.add("root", "secret")
client.users.grant("root", "root")
client.users.add("shop", "password")
client.users.enable()
client.set_quota("jobs/", "1MiB")
client.set("timed", "kept", ttl=3600)
client.queue("jobs").put("now")
client.queue("jobs").put("later", delay=3600)
"""


def use_library(source, cluster, code):
    """Run the code with the library in `source`, and the administrator's `client`."""
    arguments = {name: str(path) for name, path in cluster.admin_files.items()}
    program = f"import raftkv\nclient = raftkv.Client({cluster.addresses}, 60, **{arguments})\n{code}"
    environment = plain_environment() | {"PYTHONPATH": str(source)}
    subprocess.run([sys.executable, "-c", program], cwd=source, env=environment, check=True, timeout=120)


@pytest.mark.parametrize("is_rolling", [True, False], ids=["by way of the last release", "all stopped"])
@pytest.mark.parametrize("release", ["1.2.0", "1.10.0"])
def test_older_cluster_arrives_with_all_its_data(release, is_rolling, tmp_path):
    older = program_of(RELEASES[release], tmp_path / "older").parent
    with SecuredCluster(tmp_path / "cluster", settings={"BCRYPT_COST": 4}) as cluster:
        start_release(cluster, older)
        use_library(older, cluster, FILL)
        planned = plan(with_members(ObservedState(read_description(cluster.admin), {}), cluster.admin))
        assert planned.is_refused
        assert f"runs raftkv {release}" in planned.problems[0]

        restarts = 0
        if is_rolling:
            stops = [commit for commit in (RELEASES["1.10.0"], LAST_RELEASE) if commit != RELEASES[release]]
            for source in *(program_of(commit, tmp_path / commit).parent for commit in stops), ROOT:
                for node in cluster.nodes:
                    node.stop()
                    node.source = source
                    node.start()
                    wait_until(lambda node=node: has_caught_up(cluster, node), f"node {node.id} has caught up", 60)
                    restarts += 1
                    use_library(older, cluster, f"assert client.incr('restarts') == {restarts}")
        else:
            for node in cluster.nodes:
                node.stop()
                node.source = ROOT
            cluster.start()

        client = cluster.client(60)
        assert client.incr("restarts") == restarts + 1
        assert {node.status(60).version for node in cluster.nodes} == {__version__}
        assert (client.get("timed"), 3000 < client.ttl("timed") <= 3600) == (b"kept", True)
        assert [quota.max_bytes for quota in client.quotas()] == [1 << 20]
        queue = client.queue("jobs")
        assert (queue.take(0).value, queue.take(0), queue.stats().delayed) == ("now", None, 1)
        with pytest.raises(NotApplied, match="already exists"):
            client.users.add("shop", "other")
        assert [unexpected_in(node.log) for node in cluster.nodes] == [""] * 3
