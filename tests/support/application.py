"""An application on a secured node, from which a test takes its login or its rights."""

from contextlib import contextmanager

from raftkv.cli.cluster.folder import read_ca, read_key, write_file
from raftkv.node.certificates import new_certificate
from tests.support.secured_cluster import SecuredCluster
from tests.support.settings import FAIRLY_STEADY


class Application:
    """It may use the keys under `shop/`."""

    def __init__(self, cluster):
        self.cluster, self.root, self.profile = cluster, cluster.client(60), cluster.add_app("shop")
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
