"""An application on a secured node, from which a test takes its login or its rights."""

import shutil
from contextlib import contextmanager

from raftkv import Client, Error
from raftkv.tools.certificates import new_certificate
from raftkv.tools.deploy.folder import read_ca, read_key, write_file
from tests.support.processes import wait_until
from tests.support.secured_cluster import SecuredCluster
from tests.support.settings import FAIRLY_STEADY


class Application:
    """It may use the keys under `shop/`."""

    def __init__(self, cluster):
        self.cluster, self.root = cluster, cluster.client(60)
        self.profile = shutil.copytree(cluster.add_app("shop"), cluster.directory / "deployed")
        self.url, self.root_url = (f"raftkv://?profile={each}" for each in (self.profile, cluster.admin))

    @contextmanager
    def without_rights(self):
        self.root.users.revoke("shop", "raftkv.app.shop")
        try:
            yield
        finally:
            self.root.users.grant("shop", "raftkv.app.shop")

    def expired(self):
        """Open connections go on."""
        ca, key = read_ca(self.cluster.admin), read_key(self.profile / "client.key")
        return self._with_certificate(new_certificate("shop", [], -1, ca, key).certificate_pem())

    @contextmanager
    def revoked(self):
        """Open connections end, and the application gets its new key only afterwards."""
        self.cluster.raftkv("setup", self.cluster.folder, "--revoke", "shop")
        self.cluster.install()
        try:
            wait_until(self._is_refused, "the node has read the list", 60)
            yield
        finally:
            shutil.copytree(self.cluster.profile("shop"), self.profile, dirs_exist_ok=True)

    def _is_refused(self):
        try:
            with Client(profile=self.profile) as client:
                client.get("shop/key")
        except Error as error:
            return error.code == "UNAUTHENTICATED"
        return False

    def half_copied(self):
        return self._with_certificate(b"")

    @contextmanager
    def _with_certificate(self, content):
        valid = (file := self.profile / "client.pem").read_bytes()
        write_file(file, content)
        try:
            yield
        finally:
            write_file(file, valid)


@contextmanager
def application(directory):
    with SecuredCluster(directory, 1, FAIRLY_STEADY) as cluster:
        cluster.start()
        cluster.init()
        cluster.wait_settled()
        yield Application(cluster)
