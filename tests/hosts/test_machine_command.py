"""What raftkv-machine does with the files and the services of one machine."""

import re

import pytest

from tests.support.long_tests import long_test
from tests.support.processes import wait_until

pytestmark = long_test


def recover(host, options):
    token = re.search(r"--confirm (\S+)", host.run(f"raftkv-machine recover {options}"))[1]
    return host.run(f"raftkv-machine recover {options} --confirm {token}")


def test_recovery_goes_back_to_the_files_that_were_set_aside(cluster):
    cluster.set_up(size=1)
    host = cluster[1]
    cluster.call("SET colour blue")
    host.run("raftkv-machine stop")
    kept = re.search(r"are in (\S+)", recover(host, "--set-aside"))[1]
    recover(host, "--backup=replaced-1")
    host.run("raftkv-machine start")
    cluster.admin.run("raftkv init --profile cluster/admin")
    assert cluster.call("GET colour") == "blue\n"
    assert host.succeeds(f"test -d {kept}"), "the report names the machine's path, and not a container's"


@pytest.mark.parametrize("form", ["systemd"])
def test_backup_has_the_writes_since_the_start_of_an_hourly_one(cluster):
    cluster.set_up(size=1)
    host, unit = cluster[1], "raftkv-backup.service"
    ends_when_awaited = "until grep -qa start.raftkv-backu[p] /proc/[0-9]*/cmdline; do sleep 0.1; done; sleep 1"
    host.run(f"""systemctl stop raftkv-backup.timer {unit}; mkdir /etc/systemd/system/{unit}.d; cd $_
        printf '[Service]\\nExecStartPost=+sh -c "{ends_when_awaited}"' >slow.conf
        systemctl daemon-reload; systemctl start --no-block {unit}""")
    wait_until(lambda: host.run(f"systemctl show -P SubState {unit}") == "start-post\n", "the hourly one is written")
    cluster.call("SET colour blue")
    host.run("raftkv-machine backup")
    latest = host.run("raftkv-machine backups").split()[-1]
    assert "colour" in host.run(f"/opt/raftkv/bin/raftkv EXPORT --backup /var/lib/raftkv-backup/{latest}")


def test_status_names_a_failed_backup_until_one_succeeds(cluster, form):
    cluster.set_up(size=1)
    host = cluster[1]
    wait_until(lambda: host.succeeds("raftkv-machine backup"), "a first backup")
    part = re.search(r"are in (\S+)", host.run("raftkv-machine backups 2>&1"))[1] + "/raftkv.part"
    wait_until(lambda: host.succeeds(f"mkdir {part}"), "no backup is under way")
    in_compose = "docker restart $(docker ps --quiet --filter label=com.docker.compose.service=backup)"
    host.attempt("systemctl start raftkv-backup" if form == "systemd" else in_compose)
    failure = "backup has failed: .*raftkv.part: Is a directory"
    wait_until(lambda: re.search(failure, host.run("raftkv-machine status")), "status names the failure")
    if form == "systemd":
        host.reboot()
        wait_until(lambda: host.succeeds("raftkv-machine status"), "the node serves after the boot", 120)
        assert "backup has failed" in host.run("raftkv-machine status")
    host.run(f"rmdir {part}; raftkv-machine backup")
    assert "has failed" not in host.run("raftkv-machine status")
