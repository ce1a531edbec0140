"""Real nodes that run from the files of `raftkv setup`, as their install.sh installs them.

    with SecuredCluster(directory) as cluster:
        cluster.start()
        cluster.init()
        with Client(profile=cluster.add_app("shop")) as client: ...

Each machine is a folder that stands for its root, and only the paths in the settings are changed to fit that.
"""

import os
import re
import shlex
import shutil
import subprocess
import sys
from pathlib import Path

from raftkv import Client
from raftkv.client.access.access import make_access
from raftkv.testing.cluster import has_all_features
from raftkv.tools.deploy.folder import read_description
from tests.support.ports import free_ports_in_a_row
from tests.support.processes import ROOT, wait_until
from tests.support.standalone import StandaloneCluster, StandaloneNode, tied_to_this_process


def plain_environment():
    """That of this process, without the settings of nodes and clients."""
    inherited = {name: value for name, value in os.environ.items() if not name.startswith("RAFTKV_")}
    return inherited | {"PYTHONPATH": str(ROOT)}


def variables_in(path):
    return dict(word.split("=", 1) for word in shlex.split(path.read_text(), comments=True))


def unit_environment(root, unit="raftkv.service"):
    """The variables that systemd gives to a unit that is installed below `root`."""
    text = (root / "etc/systemd/system" / unit).read_text()
    found = dict(re.findall(r"^Environment=(\w+)=(.*)$", text, re.M))
    for name in re.findall(r"^EnvironmentFile=/(.*)$", text, re.M):
        found |= variables_in(root / name)
    return {name: f"{root}{value}" if value.startswith("/") else value for name, value in found.items()}


def free_host():
    return f"127.0.0.1:{free_ports_in_a_row(3)}"


class SecuredNode(StandaloneNode):
    """`address` is the one for clients; `machine` has the others. `status` and `call` act as the administrator."""

    def __init__(self, cluster, machine):
        super().__init__(cluster, machine.id, machine.client_address)
        self.machine = machine
        self.folder = cluster.folder / machine.name
        self.root = cluster.directory / f"machine-{machine.id}"
        self.data_dir = self.root / "var/lib/raftkv"
        self.access = make_access(**cluster.admin_files)
        self.settings = {}
        """Overrides for this node alone, by their keys in config.ini."""
        self.source = ROOT
        """The folder with the package that it runs."""

    def install(self):
        environment = plain_environment() | {"DESTDIR": str(self.root)}
        subprocess.run([self.folder / "install.sh"], env=environment, check=True, stdout=subprocess.DEVNULL)

    @property
    def environment(self):
        own = {f"RAFTKV_{key}": str(value) for key, value in (self._cluster.settings | self.settings).items()}
        return plain_environment() | {"PYTHONPATH": str(self.source)} | unit_environment(self.root) | own

    @property
    def is_ready(self):
        return f"node {self.id} ready on " in self.output

    def command(self):
        door = Path(self.source, "raft_node.py")  # `source` is another release, or any value for PYTHONPATH
        program = [str(door)] if self.source != ROOT and door.exists() else self._cluster.program
        return [sys.executable, *program]

    def _spawn(self, stdout, stderr):
        self.data_dir.mkdir(0o700, parents=True, exist_ok=True)
        streams = {"stdin": subprocess.DEVNULL, "stdout": stdout, "stderr": stderr}
        return subprocess.Popen(
            tied_to_this_process(self.command()),
            cwd=self.data_dir,
            env=self.environment,
            start_new_session=self._cluster.has_own_sessions,
            **streams,
        )

    def wipe(self):
        """Kill the node, and lose its disk."""
        self.kill()
        shutil.rmtree(self.data_dir)

    def recover(self, *options, check=True):
        return self._cluster.raftkv("recover", *options, environment=self.environment, check=check)


class SecuredCluster(StandaloneCluster):
    has_settings = False  # not before `init`
    has_own_sessions = False
    """Linux shares the processors among sessions, as among services. So hundreds of clients can't starve nodes that
    have their own, but these nodes starve any other test."""

    def __init__(self, directory, size=3, settings=None, options=(), hosts=()):
        """No node runs yet. `settings` override those of the files. `options` and `hosts` are for `raftkv setup`."""
        hosts = [*hosts] or [free_host() for _ in range(size)]
        super().__init__(Path(directory).absolute(), settings=settings, addresses=hosts)
        self.folder = self.directory / "cluster"
        self.admin = self.folder / "admin"
        self.ca = self.admin / "ca.pem"
        self.admin_files = {"ca": self.ca, "cert": self.admin / "client.pem", "key": self.admin / "client.key"}
        self.raftkv("setup", self.folder, *hosts, *options)
        self.nodes = [SecuredNode(self, machine) for machine in read_description(self.admin).members]
        self.install()

    def configure(self, settings):
        self.settings = dict(settings)

    def __getitem__(self, node_id):
        return {node.id: node for node in self.nodes}[node_id]

    def raftkv(self, *words, environment=None, check=True):
        """Run the program, and return its CompletedProcess."""
        command, environment = [sys.executable, "-m", "raftkv", *map(str, words)], environment or plain_environment()
        done = subprocess.run(
            command,
            cwd=self.directory,
            env=environment,
            input="",
            capture_output=True,
            text=True,
            timeout=120,
            check=False,
        )
        assert not (check and done.returncode), f"{words}: {done.stdout}{done.stderr}"
        return done

    def install(self):
        for node in self.nodes:
            node.install()

    def init(self, *options, check=True):
        return self.raftkv("init", "--profile", self.admin, *options, check=check)

    def wait_settled(self):
        """`init` needs only a majority, so it may end before the other founders have their votes."""
        wait_until(lambda: all(has_all_features(node.status(30)) for node in self.nodes), "all founders are settled")

    def add_app(self, name, quota="256MiB"):
        """Returns its profile."""
        self.raftkv("app", "add", name, "--quota", quota, "--profile", self.admin)
        return self.profile(name)

    def profile(self, user="root"):
        return self.admin if user == "root" else self.folder / "apps" / user

    def client(self, timeout=30.0, user="root"):
        self._clients.append(client := Client(profile=self.profile(user), timeout=timeout))
        return client

    def renew(self, *options):
        self.raftkv("setup", self.folder, "--renew", *options)
        self.install()

    def add_machine(self, host=None):
        """Returns its node, once that is a voter."""
        self.raftkv("setup", self.folder, "--add", host or free_host())
        self.nodes.append(node := SecuredNode(self, read_description(self.admin).members[-1]))
        with self.client() as client:
            client.add_member(node.id, node.machine.peer_address)
            node.install()
            node.start()
            self.wait_voter(client, node, 60)
        return node

    def remove_machine(self, node):
        self.raftkv("setup", self.folder, "--remove", node.address)
        with self.client() as client:
            client.remove_member(node.id)
        self.raftkv("setup", self.folder, "--remove", node.address, "--timeout", 60)
        node.kill()
        self.nodes.remove(node)
        self.install()
