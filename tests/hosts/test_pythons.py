"""`raftkv apply --package` on machines whose Python is too old, is replaced, or differs from that of the others."""

import pytest

from tests.harness.hosts.cache import conda_python, dependencies, release, this_tree
from tests.harness.hosts.manual import commands
from tests.harness.hosts.writer import Writer
from tests.hosts.test_apply import apply, follow, gather_wheels, set_common, steps_in
from tests.support.long_tests import long_test

pytestmark = [long_test, pytest.mark.parametrize("form", ["systemd"])]
REPLACE_PYTHON = "mv /usr/bin/python3.13 ~; ln -sf /opt/python/bin/python3 /usr/bin/python3"


def boot_with_python(cluster, number, version):
    return cluster.boot_bare(number, [f"--bind-ro={conda_python(version)}:/opt/python"])


def gather_newer_wheels(cluster, program):
    cluster.admin.run(f"mkdir newer; cp {program.wheel} {dependencies(program, '3.14')}/*.whl newer")


def test_installation_by_the_last_release_is_recognized_and_rebuilt_only_where_python_is_replaced(cluster):
    admin, program = cluster.admin, release()
    for number in 1, 2, 3:
        boot_with_python(cluster, number, "3.14")
    gather_wheels(cluster, program)
    gather_newer_wheels(cluster, program)
    admin.use(program)
    setup, *others = commands("setup.md", "Start the cluster")
    admin.run(setup)
    set_common(cluster)
    follow(cluster, [*others, commands("setup.md", "Run a task")[0]])
    admin.use(None)
    wheel, processes = f"wheels/{program.wheel.name}", cluster.processes()
    admin.run(f"python -m zipfile -e {wheel} unpacked; python -m zipfile -c {wheel} unpacked/*")
    with Writer(cluster.network):
        apply(cluster, "--package wheels")

        cluster[2].run(REPLACE_PYTHON)
        assert "10.0.0.2: the installed raftkv no longer runs" in apply(cluster, status=1)
        assert "10.0.0.2: it has Python 3.14" in apply(cluster, "--package wheels", status=1)
        assert cluster.processes() == processes
        assert [each[:8] for each in steps_in(apply(cluster, "--package newer"))] == ["10.0.0.2"] * 2
        cluster[2].run("raftkv-machine backup")

        cluster[3].run(REPLACE_PYTHON)
        cluster[3].reboot()
        admin.run("cp -n newer/* wheels")
        assert [each[:8] for each in steps_in(apply(cluster, "--package wheels"))] == ["10.0.0.3"] * 2
    assert cluster.processes()[0] == processes[0]


def test_clone_with_crlf_is_installed_where_python3_is_too_old_and_its_only_node_is_repaired(cluster):
    admin, host = cluster.admin, boot_with_python(cluster, 1, "3.9")
    host.run(REPLACE_PYTHON)
    gather_wheels(cluster, this_tree())
    gather_newer_wheels(cluster, this_tree())
    admin.run(
        "raftkv setup origin 10.0.0.1; cd origin; rm .gitattributes; git init -q; git add .; "
        "git -c user.name=test -c user.email=test@example.com commit -qm all; "
        "git clone -qc core.autocrlf=true . ../cluster"
    )
    assert "but has 3.9; install one" in apply(cluster, "--package wheels", status=1)
    host.run("mv ~/python3.13 /usr/bin")
    assert "it has Python 3.13" in apply(cluster, "--package newer", status=1)
    said = apply(cluster, "--package wheels")
    admin.run(said.splitlines()[0].partition("run: ")[2])
    assert "chmod" in said
    assert "chmod" not in admin.run(said.splitlines()[-1])  # init
    admin.run(commands("setup.md", "Run a task")[0])
    with Writer(cluster.network) as writer:
        cluster.install()
    host.run("raftkv-machine stop; rm /opt/raftkv/packages/*/bin/python*")
    assert "no longer runs, so it is rebuilt" in apply(cluster, "--package wheels")
    assert not writer.lost()
