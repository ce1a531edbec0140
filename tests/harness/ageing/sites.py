"""Clusters of three nodes with probes, and the application `shop`."""

import os
import shutil
from contextlib import contextmanager
from urllib.parse import quote

from raftkv import Client
from raftkv.client.access.access import make_access
from tests.harness.ageing import bare_visits, probe
from tests.support.certificates import Authority
from tests.support.ports import free_port
from tests.support.processes import ROOT, wait_until
from tests.support.secured_cluster import SecuredCluster, plain_environment
from tests.support.standalone import StandaloneCluster, StandaloneNode

_RELOADED = "uses the new TLS files"


class Node(StandaloneNode):
    """Like `SecuredNode`, it can run another copy of the package."""

    source = ROOT

    def __init__(self, *arguments):
        super().__init__(*arguments)
        self.variables = {}
        self.launcher = []

    def command(self):
        variables = self.variables | {"PYTHONPATH": self.source}
        return [*self.launcher, "env", *(f"{name}={value}" for name, value in variables.items()), *super().command()]

    def _spawn(self, stdout, stderr):
        process = super()._spawn(stdout, stderr)
        self.access = make_access(**self._cluster.admin_files)
        return process


class Cluster(StandaloneCluster):
    _node_type = Node

    def __init__(self, directory, settings):
        super().__init__(directory, 3, settings)
        self.admin_files = {}


class PlainSite:
    """Has neither TLS nor users. Its nodes have little memory, so large requests take turns."""

    profile = None
    """The application's."""
    transport = "builtin"

    def __init__(self, directory, settings):
        self.cluster = Cluster(directory, settings)
        for node in self.cluster.nodes:
            node.launcher = ["prlimit", f"--data={2 << 30}"]

    def start(self):
        self.cluster.start()

    def admin(self):
        return Client(self.cluster.addresses, timeout=60, **self.cluster.admin_files)

    @property
    def url(self):
        return self.url_with(self.profile)

    @property
    def login_url(self):
        """That of a user who has a password, and the application's rights."""
        return self.url if self.profile is None else self.url_with(self.profile, "clerk:secret@")

    def url_with(self, profile, login=""):
        first, *others = self.cluster.addresses
        option = "" if profile is None else f"&profile={quote(str(profile))}"
        return f"raftkv://{login}{first}?members={','.join(others)}{option}"

    @property
    def environment(self):
        """That of a long-lived client, which runs the same package as the nodes, on the same transport."""
        own = {"PYTHONPATH": str(self.cluster.nodes[0].source), "RAFTKV_TRANSPORT": self.transport}
        return plain_environment() | own | {"RAFTKV_URL": self.url, "LOGIN_URL": self.login_url}

    def http_address(self, node):
        return node.address

    def metrics_door(self, node):
        return bare_visits.Door(self.http_address(node), self.profile)


class SecuredSite(PlainSite):
    """The cluster of `raftkv setup`."""

    def __init__(self, directory, settings):
        self.cluster = SecuredCluster(directory, 3, settings | {"BCRYPT_COST": 4})

    def start(self):
        self.cluster.start()
        self.cluster.init()
        self.cluster.wait_settled()
        self.profile = self.cluster.add_app("shop")
        self._add_clerk()

    def _add_clerk(self):
        with self.admin() as client:
            client.users.add("clerk", "secret")
            client.users.grant("clerk", "raftkv.app.shop")

    def metrics_door(self, node):
        return bare_visits.Door(node.machine.monitoring_address)

    def renew_certificates(self):
        before = [(node, node.log.count(_RELOADED)) for node in self.cluster.nodes]
        self._renew()
        wait_until(lambda: all(node.log.count(_RELOADED) > count for node, count in before), "all have reloaded", 60)

    def _renew(self):
        self.cluster.renew()


class GrpcioSite(SecuredSite):
    """Has mutual TLS and users too, but not from `raftkv setup`, whose files are for the built-in transport."""

    transport = "grpcio"

    def __init__(self, directory, settings):
        self._directory = directory
        self.profile = directory / "shop"
        self.profile.mkdir(parents=True)
        self._ca = Authority(directory)
        self._renew()
        shutil.copy(self._ca.ca, self.profile / "ca.pem")
        tls = {"TLS_CERT": directory / "node.pem", "TLS_KEY": directory / "node.key", "TLS_CA": self._ca.ca}
        own = {"TRANSPORT": "grpcio", "CLIENT_CERTS": "required", "BCRYPT_COST": 4}
        self.cluster = Cluster(directory, settings | tls | own)
        root = self._ca.issue("root", ())
        self.cluster.admin_files = {"ca": self._ca.ca, "cert": root.cert, "key": root.key}
        (self.profile / "addresses").write_text("\n".join(self.cluster.addresses))
        for node in self.cluster.nodes:
            node.variables["RAFTKV_HTTP_LISTEN"] = f"127.0.0.1:{free_port()}"

    def start(self):
        self.cluster.start()
        with self.admin() as client:
            client.users.add_role("raftkv.app.shop")
            client.users.allow("raftkv.app.shop", "readwrite", prefix="shop/")
            for user in "root", "shop":
                client.users.add(user, no_password=True)
            client.users.grant("shop", "raftkv.app.shop")
            client.users.enable()
        self._add_clerk()

    def http_address(self, node):
        return node.variables["RAFTKV_HTTP_LISTEN"]

    metrics_door = PlainSite.metrics_door

    def _renew(self):
        issued = {self._directory / "node": self._ca.issue("node"), self.profile / "client": self._ca.issue("shop", ())}
        for path, files in issued.items():
            files.cert.replace(path.with_suffix(".pem"))
            files.key.replace(path.with_suffix(".key"))


SITES = {"plain": PlainSite, "secured": SecuredSite, "grpcio": GrpcioSite}


@contextmanager
def open_site(kind, directory, settings, package=None):
    """`package` is a folder that holds nothing but the package that the nodes run, if that is not this repository's."""
    site = SITES[kind](directory, settings)
    with site.cluster as cluster:
        cluster.program = probe.NODE
        for node in cluster.nodes:
            node.source = f"{package or ROOT}{os.pathsep}{ROOT}"
        site.start()
        with Client(site.url, timeout=60) as client:
            bare_visits.prepare(client, bare_visits.Door(cluster.leader().address, site.profile))
        yield site
