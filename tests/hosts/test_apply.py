"""`raftkv apply` does each task of the manual while an application writes. A boot is dear, so each test has several."""

import os
import re
import shutil
import signal
import zipfile

import pytest

from raftkv import __version__
from tests.harness.hosts.cache import release, this_tree
from tests.harness.hosts.images import IMAGE, OLD_IMAGE
from tests.harness.hosts.manual import commands
from tests.harness.hosts.writer import Writer
from tests.hosts.test_certificates import COPY_THE_PROFILE, check_is_locked_out
from tests.hosts.test_machine_command import recover
from tests.hosts.test_restarts import PORT_OF_SSH, TYPO
from tests.support.long_tests import long_test
from tests.support.processes import wait_until
from tests.support.releases import LAST_RELEASE, RELEASES
from tests.support.settings import FAIRLY_STEADY

pytestmark = long_test
only_systemd = pytest.mark.parametrize("form", ["systemd"])


def apply(cluster, options="", status=0, folder="cluster"):
    done = cluster.admin.attempt(f"time raftkv apply {folder} --yes {options} 2>&1", 900)
    assert done.status == status
    return done.stdout


def follow(cluster, lines):
    for line in lines:
        cluster.admin.run(f"time {line} --yes" if line.startswith("raftkv apply") else line, 900)


def steps_in(output):
    return re.findall(r"(?m)^10\.0\.0\.\d+: .*", output)


def set_common(cluster, *lines):
    steady = [f"RAFTKV_{key}={value}" for key, value in FAIRLY_STEADY.items()]
    (cluster.admin.directory / "cluster/common.env").write_text("\n".join([*steady, *lines]))


def gather_wheels(cluster, program):
    cluster.admin.run(f"mkdir wheels; cp {program.wheel} {program.layers[1].parent}/*.whl wheels")


def interrupt_each_step(cluster, options=""):
    """Kills each run as soon as it has begun a step that no earlier run had begun. Returns these steps."""
    begun, log = [], cluster.admin.directory / "apply.log"
    while True:
        log.unlink(missing_ok=True)
        process = cluster.admin.start(f"raftkv apply cluster --yes {options}", log.name)

        def has_ended_or_begun(process=process):
            return process.poll() is not None or {*steps_in(log.read_text())} - {*begun}

        wait_until(has_ended_or_begun, "another step", 600)
        if process.poll() is None and re.search("install|backup", step := steps_in(log.read_text())[-1]):
            host = cluster[int(step.partition(":")[0].rpartition(".")[2])]
            is_at_work = "pgrep -f '[a]gent.sh (prepare|back_up|start|restart|install|uninstall)'"
            wait_until(
                lambda h=host, c=is_at_work, s=step: h.succeeds(c) or not log.read_text().endswith(f"{s}\n"), step
            )
        cluster.admin.stop(process)
        print(log.read_text())
        begun.extend(steps_in(log.read_text()))
        if process.returncode >= 0:
            assert process.returncode == 0
            return begun


@only_systemd
def test_bare_machines_become_a_cluster_in_which_a_live_and_a_dead_one_are_replaced(cluster):
    for number in 1, 2, 3:
        cluster.boot_bare(number)
    gather_wheels(cluster, this_tree())
    setup, *others = commands("setup.md", "Start the cluster")
    cluster.admin.run(setup)
    set_common(cluster)
    assert apply(cluster, status=1).count("add --package") == 3
    follow(cluster, [*others, commands("setup.md", "Run a task")[0]])
    processes = cluster.processes()
    with Writer(cluster.network):
        cluster.boot_bare(4)
        follow(cluster, replacement := commands("setup.md", "Add or replace a machine"))
        assert (len(replacement), cluster.processes()[:3]) == (3, [processes[0], 0, processes[2]])
        assert (
            cluster[2].run("find /etc/raftkv /root /run /tmp -name '*.key'; ls /var/lib/raftkv/identity").count("\n")
            == 1
        )
        cluster[2].cut_power()

        cluster[3].cut_power()
        set_common(cluster, "RAFTKV_LEASES=off")
        cluster.admin.run("raftkv setup cluster --renew")
        assert "first bring back member 3" in apply(cluster, status=1)
        assert "LEASES=off" not in cluster[1].run("cat /etc/raftkv/node.env")
        cluster.wait_for_certificates()
        assert cluster.processes()[0] == processes[0]
        cluster.boot(5)
        follow(cluster, ["raftkv setup cluster --add 10.0.0.5", "raftkv setup cluster --remove 10.0.0.3"])
        assert sum("restart" in each for each in steps_in(apply(cluster))) == 2
        cluster.wait_for_voters(1, 4, 5)
        assert "nothing to do" in apply(cluster)
    for number in 2, 3:
        assert not cluster.admin.succeeds(f"raftkv 10.0.0.1:2379 --profile cluster/10.0.0.{number}/backup KEYS")


@only_systemd
def test_only_machine_is_replaced(cluster):
    cluster.set_up(size=1)
    cluster.admin.run("raftkv --profile cluster/admin SET key kept")
    follow(cluster, ["raftkv setup cluster --add 10.0.0.2", "raftkv setup cluster --remove 10.0.0.1"])
    cluster.allow_for_a_busy_machine(cluster.boot(2))
    apply(cluster)
    assert cluster.processes()[0] == 0
    assert "kept" in cluster.admin.run("raftkv --profile cluster/admin GET key")
    assert "nothing to do" in apply(cluster)


def are_new(cluster):
    """Whether the environment of each running node has this version."""
    pairs = zip(cluster.hosts, cluster.processes(), strict=True)
    return {__version__ in host.run(f"$(cut -d '' -f 1 /proc/{id}/cmdline) -m raftkv --version") for host, id in pairs}


@only_systemd
def test_upgrade_is_interrupted_at_each_step(cluster):
    cluster.set_up(program=release(LAST_RELEASE))
    gather_wheels(cluster, this_tree())
    with Writer(cluster.network):
        cluster.admin.use(None)
        assert sum("restart" in each for each in interrupt_each_step(cluster, "--package wheels")) == 3
        assert are_new(cluster) == {True}
        # Only two runs make their backups before the first restart.
        assert cluster[1].run("raftkv-machine backups").count("before-upgrade") in (1, 2)


@only_systemd
def test_steps_of_the_manual_upgrade_the_last_release_and_refuse_the_way_back(cluster):
    cluster.set_up(program=release(LAST_RELEASE))
    gather_wheels(cluster, this_tree())
    with Writer(cluster.network):
        cluster.admin.use(None)
        follow(cluster, commands("upgrading.md", "Upgrade member by member"))
        assert are_new(cluster) == {True}
        processes = cluster.processes()
        assert "cannot go back to raftkv 2.0.0" in apply(cluster, f"--package {release(LAST_RELEASE).wheel}", status=1)
        assert cluster.processes() == processes


def test_only_node_keeps_the_new_release_once_it_has_recorded_the_version(cluster):
    if cluster.form == "systemd":
        cluster.set_up(size=1, program=release(LAST_RELEASE))
        gather_wheels(cluster, this_tree())
        options, image = "--package wheels", ""
    else:
        cluster.set_up(size=1, is_old=True)
        options, image = "", f"--image {IMAGE}"
    cluster.call("SET before kept")
    cluster.admin.use(None)
    cluster.admin.run(f"raftkv setup cluster {image}")
    set_common(cluster, PORT_OF_SSH)  # the new release does not get as far as leading
    assert "was rolled back" in apply(cluster, options, status=1)
    set_common(cluster, "RAFTKV_CLIENT_LISTEN=:2397")  # it leads, but nobody can ask it
    assert "keeps its new version" in apply(cluster, options, status=1)
    set_common(cluster)
    assert "run the machine's install.sh" in apply(cluster, options, status=1)
    cluster.admin.run("raftkv setup cluster")
    cluster.install()
    cluster[1].run("raftkv-machine restart")
    assert cluster.call("GET before").strip() == "kept"


@only_systemd
def test_backup_before_an_upgrade_is_plain_although_the_unit_compresses(cluster):
    cluster.set_up(size=1)
    host = cluster[1]
    cluster.call("SET colour blue")
    host.run(r"""cd /etc/systemd/system; mkdir raftkv-backup.service.d
        command=$(grep ^ExecStart= raftkv-backup.service)
        printf '[Service]\nExecStart=\n%s --compress\n' "$command" >raftkv-backup.service.d/compress.conf
        systemctl daemon-reload; raftkv-machine backup""")
    compressed = host.run("raftkv-machine backups").split()[-1]
    assert compressed.endswith(".raftkv.zst")

    gather_wheels(cluster, this_tree())
    with zipfile.ZipFile(cluster.admin.directory / "wheels" / this_tree().wheel.name, "a") as wheel:
        wheel.writestr("raftkv/another_build.py", "")
    [kept] = {*re.findall(r"/\S+before-upgrade\S*\.raftkv", apply(cluster, "--package wheels"))}
    assert host.run(f"head -c 8 {kept}") == "RAFTSNAP"

    host.run("raftkv-machine stop")
    recover(host, f"--backup={compressed}")
    host.run("raftkv-machine start")
    cluster.admin.run("raftkv init --profile cluster/admin")
    assert cluster.call("GET colour") == "blue\n"


def test_only_node_returns_to_the_last_release_after_a_failed_restart(cluster):
    if cluster.form == "systemd":
        cluster.set_up(size=1, program=release(LAST_RELEASE))
        gather_wheels(cluster, this_tree())
        options, image = "--package wheels", ""
    else:
        cluster.set_up(size=1, is_old=True)
        options, image = "", f"--image {IMAGE}"
    cluster.call("SET before kept")
    cluster.admin.use(None)
    cluster.admin.run(f"raftkv setup cluster {image}")
    set_common(cluster, PORT_OF_SSH)  # the new release does not get as far as leading
    assert "was rolled back" in apply(cluster, options, status=1)
    assert cluster.call("GET before").strip() == "kept"
    set_common(cluster)
    apply(cluster, options)
    assert cluster.call("GET before").strip() == "kept"


@only_systemd
def test_older_cluster_is_upgraded_only_with_all_members_stopped(cluster):
    cluster.set_up(program=release(RELEASES["1.10.0"]))
    cluster.call("SET before kept")
    gather_wheels(cluster, this_tree())
    cluster.admin.use(None)
    processes = cluster.processes()
    assert "runs raftkv 1.10.0" in apply(cluster, "--package wheels", status=1)
    assert cluster.processes() == processes
    cluster[1].run("raftkv-machine backup")
    for host in cluster.hosts:
        host.run("raftkv-machine stop")
    follow(cluster, commands("upgrading.md", "Upgrade with all members stopped"))
    assert (are_new(cluster), cluster.call("GET before").strip()) == ({True}, "kept")


@only_systemd
def test_tools_of_the_last_release_upgrade_to_this_one(cluster):
    cluster.set_up(program=release(LAST_RELEASE))
    with Writer(cluster.network):
        cluster.admin.run("rm -rf wheels")
        gather_wheels(cluster, this_tree())
        said = apply(cluster, "--package wheels")
        assert sum("restart" in each for each in steps_in(said)) == 3
        assert "nothing to do" in apply(cluster, "--package wheels")
        report = cluster.admin.attempt("raftkv doctor --profile cluster/admin").stdout  # a busy disk may be slow
        assert re.search(rf"3 of 3 members respond, member \d leads, version {__version__}\b(?! and)", report)


@only_systemd
def test_certificates_change_without_a_restart_and_neither_a_second_run_nor_an_old_copy_interferes(cluster):
    admin = cluster.admin
    cluster.set_up()
    admin.run(f"{COPY_THE_PROFILE}; cp -a cluster copy")
    processes = cluster.processes()
    with Writer(cluster.network, "deployed"):
        follow(cluster, commands("tls.md", "Renew"))
        said = admin.run("cp -a cluster twin; for each in cluster twin; do raftkv apply $each --yes 2>&1 & done; wait")
        assert (said.count("another `raftkv apply`"), len(steps_in(said))) == (1, 3)
        cluster.wait_for_certificates()
        said = apply(cluster, folder="copy", status=1)
        assert (said.count("older than the installed one"), steps_in(said)) == (3, [])

        follow(cluster, commands("tls.md", "Revoke a key"))
        assert "locks out 'shop' at 10.0.0.254" in apply(cluster, "--dry-run")
        admin.run(COPY_THE_PROFILE)
        apply(cluster)
        check_is_locked_out(cluster, "copy/apps/shop")
        for step in commands("tls.md", "Replace the CAs"):
            admin.run(f"{step} --timeout 60")
            assert len(steps_in(apply(cluster))) == 3
            admin.run(COPY_THE_PROFILE)
    admin.run("raftkv setup cluster --replace-cas now")
    apply(cluster)
    assert cluster.processes() == processes


@only_systemd
def test_replacement_is_interrupted_at_each_step_and_a_recovery_is_left_alone(cluster):
    cluster.set_up()
    with Writer(cluster.network) as writer:
        follow(cluster, commands("setup.md", "Add or replace a machine")[:2])
        cluster.allow_for_a_busy_machine(cluster.boot(4))
        interrupt_each_step(cluster)
        cluster.wait_for_voters(1, 3, 4)
        assert cluster.processes()[1] == 0
    cluster[4].run("raftkv-machine stop")
    drop_in = "mkdir /etc/systemd/system/raftkv-backup.service.d; printf '[Service]\\nUser=nobody' >$_/own.conf"
    assert "first bring back member 4" in cluster[1].attempt(f"{drop_in}; raftkv-machine restart").stderr
    for number in 3, 1:
        cluster[number].run("raftkv-machine stop")
    recover(cluster[1], "")
    assert "recovery" in apply(cluster, status=1)
    assert not any(cluster.processes())
    for number in 3, 4:
        recover(cluster[number], "--set-aside")
    cluster[1].run("raftkv-machine start")
    assert "--remove 10.0.0.3" in cluster.admin.run("raftkv init --profile cluster/admin")
    apply(cluster)
    cluster.wait_for_voters(1, 3, 4)
    assert not writer.lost()


def test_single_node_gets_its_former_settings_back_through_sudo(cluster):
    cluster.prepare(size=1)
    host, as_user = cluster[1], "--ssh-user operator1"
    host.run("useradd --create-home --password '*' operator1")
    assert "sudo without a password" in apply(cluster, as_user, status=1)
    host.run("echo 'operator1 ALL=(ALL) NOPASSWD: ALL' >/etc/sudoers.d/operator1")
    cluster.admin.run(apply(cluster, as_user).splitlines()[-1])  # init
    settings = f"{cluster.installed(host)}/node.env"
    before = host.run(f"cat {settings}")
    for line, complaint in (TYPO, "LEASES"), (PORT_OF_SSH, "cannot listen"), ("RAFTKV_CLIENT_LISTEN=:2397", "refuses"):
        set_common(cluster, line)
        plan, _, rest = apply(cluster, as_user, status=1).partition(f"\n{host}: ")
        assert ("does not serve during a restart" in plan, complaint in rest) == (True, True)
        assert host.run(f"raftkv-machine status >&2; cat {settings}") == before

    set_common(cluster)
    host.run(f"echo RAFTKV_LEASES=off >>{settings}")
    assert "- RAFTKV_LEASES=off" in apply(cluster, status=1)
    cluster.admin.run(f": >cluster/common.env; raftkv setup cluster; scp root@{host}:{settings} cluster/{host}")
    assert steps_in(apply(cluster)) == [f"{host}: install its folder, and restart the node"]
    assert "nothing to do" in apply(cluster)
    assert host.run("find /home /root /run /tmp -name '*.key'") == ""


@only_systemd
def test_broken_package_is_taken_back_and_a_hanging_run_loses_its_lock(cluster):
    def broken(code):
        path = cluster.admin.directory / this_tree().wheel.name
        with zipfile.ZipFile(this_tree().wheel) as good, zipfile.ZipFile(path, "w") as bad:
            for name in good.namelist():
                bad.writestr(name, good.read(name) + code.encode() * (name == "raftkv/tools/daemon/main.py"))
        return f"--package {path.name}"

    cluster.set_up(size=1)
    host, processes = cluster[1], cluster.processes()
    for wheel in this_tree().layers[1].parent.glob("*.whl"):
        shutil.copy(wheel, cluster.network.share)
    host.run(r"printf '[global]\nno-index=yes\nfind-links=/mnt/share' >/etc/pip.conf")  # in place of a network
    assert "No module named 'lost'" in apply(cluster, broken("import lost"), status=1)
    assert cluster.processes() == processes
    assert "former version" in apply(cluster, broken("if not sys.argv[1:]: sys.exit('broken')"), status=1)
    assert "nothing to do" in apply(cluster)

    set_common(cluster)
    hanging = cluster.admin.start("raftkv apply cluster --yes", "hanging.log")
    is_free = "flock --nonblock /run/raftkv-apply-1.lock true"
    wait_until(lambda: not host.succeeds(is_free), "the run has the lock")
    os.killpg(hanging.pid, signal.SIGSTOP)
    host.run("flock --wait 90 /run/raftkv-apply-1.lock true")
    cluster.admin.stop(hanging)


@pytest.mark.parametrize("form", ["compose"])
def test_containers_get_another_image_and_a_machine_is_replaced(cluster):
    cluster.prepare()
    cluster.admin.run(f"raftkv setup cluster --image {OLD_IMAGE}")
    follow(
        cluster, ["raftkv apply cluster", "raftkv init --profile cluster/admin", commands("setup.md", "Run a task")[0]]
    )
    with Writer(cluster.network):
        cluster.admin.run(f"raftkv setup cluster --image {IMAGE}")
        assert "before-upgrade" in apply(cluster)
        follow(cluster, commands("setup.md", "Add or replace a machine")[:2])
        cluster.allow_for_a_busy_machine(cluster.boot(4))
        assert "restart" not in "".join(steps_in(apply(cluster)))
        assert "nothing to do" in apply(cluster)
    images = [host.run("docker ps --format {{.Image}}").split() for host in cluster.hosts]
    assert images == [[IMAGE, IMAGE], [], [IMAGE, IMAGE], [IMAGE, IMAGE]]
