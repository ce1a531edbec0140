"""`raftkv apply --package` on machines whose Python is too old, is replaced, or differs from that of the others."""

import re

import pytest

from tests.harness.hosts.cache import PYTHON_LINK, conda_python, dependencies, offer_python_to_uv, release, this_tree
from tests.harness.hosts.manual import blocks, commands
from tests.harness.hosts.writer import Writer
from tests.hosts.test_apply import apply, follow, gather_wheels, set_common, steps_in
from tests.support.long_tests import long_test

pytestmark = [long_test, pytest.mark.parametrize("form", ["systemd"])]
REPLACE_PYTHON = "mv /usr/bin/python3.13 ~; ln -sf /opt/python/bin/python3 /usr/bin/python3"


def boot_with_python(cluster, number, version):
    """Its only Pythons are Debian's, and after REPLACE_PYTHON this one."""
    host = cluster.boot_bare(number, [f"--bind-ro={conda_python(version)}:/opt/python"])
    host.run(f"rm {PYTHON_LINK}")
    return host


def gather_wheels_for(cluster, python, program, folder="wheels"):
    cluster.admin.run(f"mkdir {folder}; cp {program.wheel} {dependencies(release(), python)}/*.whl {folder}")


def start_last_release(cluster, python):
    """With its own tools, and its wheels for that Python."""
    gather_wheels_for(cluster, python, release())
    cluster.admin.use(release())
    setup, *others = commands("setup.md", "Start the cluster")
    cluster.admin.run(setup)
    set_common(cluster)
    follow(cluster, [*others, commands("setup.md", "Run a task")[0]])
    cluster.admin.use(None)


def follow_advice(host, advice):
    """uv takes its Python from a file, since the hosts have no network."""
    host.run(f"export UV_PYTHON_DOWNLOADS_JSON_URL=/mnt/share/pythons.json; umask 077; {advice}")


def test_cluster_moves_from_python_3_12_without_an_outage_once_all_machines_have_the_new_one(cluster):
    def refusals():
        said = apply(cluster, "--package wheels", status=1)
        assert [host.run(state) for host in cluster.hosts] == before
        return dict(re.findall(r"10\.0\.0\.(\d): it needs Python 3.15 .* but has 3.12; run there as root: (.*)", said))

    for number in 1, 2, 3:
        boot_with_python(cluster, number, "3.12").run(REPLACE_PYTHON)
    start_last_release(cluster, "3.12")
    offer_python_to_uv(cluster.network.share)
    cluster.admin.run("mv wheels former; raftkv setup cluster")
    gather_wheels(cluster, this_tree())
    files = "/etc/raftkv /etc/systemd/system /opt/raftkv /usr/local/sbin"
    state = f"systemctl show -P MainPID raftkv; find {files} -printf '%p %T@\\n' | cksum"
    before = [host.run(state) for host in cluster.hosts]
    with Writer(cluster.network):
        advice = refusals()
        assert [*advice] == ["1", "2", "3"]
        assert all(part in advice["1"] for part in commands("setup.md", "Install Python on a machine"))

        for host in cluster.hosts:
            host.run("ln -s /mnt/share/uv /usr/local/bin")
        advice = refusals()
        follow_advice(cluster[1], advice["1"])
        follow_advice(cluster[2], advice["2"])
        assert [*refusals()] == ["3"]

        follow_advice(cluster[3], advice["3"])
        assert apply(cluster, "--package wheels").count("Python 3.12 -> 3.15") >= 3
    for host, process in zip(cluster.hosts, cluster.processes(), strict=True):
        assert host.run(f"readlink /proc/{process}/exe").startswith("/opt/uv-python/cpython-3.15")
    cluster[1].run("raftkv-machine backup")
    assert "nothing to do" in apply(cluster, "--package wheels")


def test_node_is_moved_to_the_new_python_by_hand(cluster):
    host = cluster.boot_bare(1)
    gather_wheels_for(cluster, "3.13", release(), "former")
    gather_wheels(cluster, this_tree())
    cluster.admin.run(f"cp -r former wheels {cluster.network.share}; raftkv setup cluster {host}")
    cluster.allow_for_a_busy_machine(host)
    host.run("python3 -m venv /opt/raftkv; /opt/raftkv/bin/pip install --no-index /mnt/share/former/*")
    cluster.install()
    cluster.admin.run("raftkv init --profile cluster/admin")
    cluster.call("SET before kept")
    [recipe] = blocks("upgrading.md", "Move to Python 3.15")
    host.run(recipe.replace("WHEEL", "--no-index /mnt/share/wheels/*"))
    assert host.run(f"readlink /proc/{cluster.processes()[0]}/exe").endswith("/python3.15\n")
    assert cluster.call("GET before") == "kept\n"


def test_advice_of_install_sh_installs_python_and_raftkv(cluster):
    host = boot_with_python(cluster, 1, "3.12")
    offer_python_to_uv(cluster.network.share)
    host.run("ln -s /mnt/share/uv /usr/local/bin")
    gather_wheels(cluster, this_tree())
    cluster.admin.run(f"cp wheels/* {cluster.network.share}; raftkv setup cluster {host}")
    cluster.allow_for_a_busy_machine(host)
    [line] = cluster.admin.attempt(cluster.installation(host)).stderr.splitlines()
    follow_advice(host, line.partition(" with: ")[2].replace("WHEEL", "--no-index /mnt/share/*.whl"))
    cluster.install()
    assert cluster.processes() != [0]


def test_installation_by_the_last_release_is_recognized_and_rebuilt_only_where_python_is_replaced(cluster):
    admin, program = cluster.admin, release()
    for number in 1, 2, 3:
        boot_with_python(cluster, number, "3.15")
    start_last_release(cluster, "3.13")
    gather_wheels_for(cluster, "3.15", program, "newer")
    wheel, processes = f"wheels/{program.wheel.name}", cluster.processes()
    admin.run(f"python -m zipfile -e {wheel} unpacked; python -m zipfile -c {wheel} unpacked/*")
    with Writer(cluster.network):
        apply(cluster, "--package wheels")

        cluster[2].run(REPLACE_PYTHON)
        assert "10.0.0.2: the installed raftkv no longer runs" in apply(cluster, status=1)
        assert "10.0.0.2: it has Python 3.15" in apply(cluster, "--package wheels", status=1)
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
    gather_wheels_for(cluster, "3.13", this_tree(), "older")
    admin.run(
        "raftkv setup origin 10.0.0.1; cd origin; rm .gitattributes; git init -q; git add .; "
        "git -c user.name=test -c user.email=test@example.com commit -qm all; "
        "git clone -qc core.autocrlf=true . ../cluster"
    )
    assert "but has 3.9; run there" in apply(cluster, "--package wheels", status=1)
    host.run(f"ln -s ../lib/conda/bin/python3 {PYTHON_LINK}")
    assert "it has Python 3.15" in apply(cluster, "--package older", status=1)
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
