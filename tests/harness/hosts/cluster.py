"""The manual's cluster on test hosts, under systemd or Compose."""

import json
import re

import pytest

from tests.harness.hosts.cache import release, this_tree
from tests.harness.hosts.images import IMAGE, OLD_IMAGE, boot_with_images
from tests.harness.hosts.manual import commands
from tests.support.long_tests import long_test
from tests.support.processes import unexpected_in, wait_until
from tests.support.settings import FAIRLY_STEADY

FORMS = "systemd", pytest.param("compose", marks=long_test)


class Cluster:
    """The end of its `with` block prints the nodes' logs, and looks for signs of a bug in them."""

    def __init__(self, network, form):
        self.network, self.admin, self.form = network, network.admin, form

    def __enter__(self):
        return self

    def __exit__(self, *_):
        of_containers = "docker ps --all --quiet | xargs -rn 1 docker logs 2>&1"
        command = "journalctl -u raftkv -u raftkv-backup" if self.form == "systemd" else of_containers
        assert not unexpected_in("".join(host.run(command) for host in self.hosts))

    def __getitem__(self, number):
        return self.network.host(number)

    @property
    def hosts(self):
        return [host for _, host in sorted(self.network.hosts.items()) if host.is_up]

    def boot(self, number, program=None):
        host = self[number]
        if self.form == "compose":
            return boot_with_images(host)
        return self._boot(host, program or this_tree())

    def boot_bare(self, number, flags=()):
        return self._boot(self[number], None, flags)

    def _boot(self, host, program, flags=()):
        # This machine's clock may count as not synchronized, and the unit would then wait for 30 s.
        host.prepare("/etc/tmpfiles.d/clock.conf", "f /run/raftkv/waited\n")
        return host.boot(program, flags)

    def prepare(self, size=3, is_old=False, program=None):
        """Boot the machines, and write the folder. `is_old`: all is done by the last release."""
        program = release() if is_old else program
        for number in range(1, size + 1):
            self.boot(number, program)
        self.admin.use(program)
        section = ("setup.md", "Start the cluster") if self.form == "systemd" else ("containers.md", "Compose")
        command = commands(*section)[0]
        command = command.replace("10.0.0.1 10.0.0.2 10.0.0.3", " ".join(map(str, self.hosts)))
        self.admin.run(command.replace(IMAGE, OLD_IMAGE) if is_old else command)
        for host in self.hosts:
            self.allow_for_a_busy_machine(host)

    def set_up(self, size=3, is_old=False, program=None):
        """Also start the cluster by hand, and add the application. Returns what the last command has printed."""
        self.prepare(size, is_old, program)
        self.install()
        self.admin.run(commands("setup.md", "Start the cluster")[-1])
        return self.admin.run(commands("setup.md", "Run a task")[0])

    def folder(self, host):
        return self.admin.directory / "cluster" / host.address

    def installed(self, host):
        return "/etc/raftkv" if self.form == "systemd" else f"/etc/raftkv/{host}"

    def add_setting(self, host, line):
        with (self.folder(host) / "node.env").open("a") as file:
            print(line, file=file)

    def allow_for_a_busy_machine(self, host):
        for key, value in FAIRLY_STEADY.items():
            self.add_setting(host, f"RAFTKV_{key}={value}")

    def installation(self, host):
        """The command that installs its folder."""
        return commands("setup.md", "Without apply")[0].replace("10.0.0.1", host.address)

    def install(self, *hosts):
        for host in hosts or self.hosts:
            self.admin.run(self.installation(host))

    def processes(self):
        """For each host, the id of its node's process; 0 if there is none."""
        of_container = "docker ps --quiet --filter name=node-1 | xargs -r docker inspect --format '{{.State.Pid}}'"
        command = "systemctl show -P MainPID raftkv" if self.form == "systemd" else of_container
        return [int(host.run(command) or 0) for host in self.hosts]

    def call(self, command):
        return self.admin.run(f"raftkv --profile cluster/admin --timeout 60 {command}")

    def wait_for_voters(self, *ids):
        def voters():
            members = json.loads(self.call("--json MEMBER LIST"))["value"]
            return {member["id"] for member in members if not member["is_learner"] and not member["is_wiped"]}

        wait_until(lambda: voters() == {*ids}, f"the voters are {ids}", 180)

    def wait_for_certificates(self):
        """Until each node shows the certificates of its folder, to clients and to members."""
        for host in self.hosts:
            for port, name in (2379, "server.pem"), (2380, "peer.pem"):
                first_line = re.search("-\n(.*)", (self.folder(host) / name).read_text())[1]  # has the serial number
                shows = f"openssl s_client -connect {host}:{port} | grep -F {first_line}"
                wait_until(lambda host=host, shows=shows: host.succeeds(shows), f"{host} shows its {name}")
