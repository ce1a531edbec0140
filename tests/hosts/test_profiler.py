"""The manual's commands for Python's profiler reach a node in its sandbox."""

from tests.harness.hosts.manual import blocks, commands
from tests.support.long_tests import long_test

pytestmark = long_test
SECTION = "troubleshooting.md", "Profile a busy or hung node"


def test_profiler_shows_the_stacks_of_a_node(cluster, form):
    cluster.set_up(size=1)
    find_pid, in_container = commands(*SECTION)
    dump = blocks(*SECTION, "console")[-1].splitlines()[0].removeprefix("$ ")
    if form == "systemd":
        command = f"{find_pid}; {dump}"
    else:
        command = in_container.replace("CONTAINER", "$(docker ps --quiet --filter name=node-1)")
    assert "in Loop._run" in cluster[1].run(command)
