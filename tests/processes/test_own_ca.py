"""`raftkv init` and `raftkv app add` without the folder of `raftkv setup`, on nodes with the manual's settings."""

import shutil

import pytest

from raftkv import Client, NotApplied
from raftkv.__main__ import main
from raftkv.tools.deploy.members.survey import Surveyor
from tests.harness.hosts.manual import blocks, commands
from tests.support.certificates import Authority
from tests.support.long_tests import slow_test
from tests.support.platforms import needs_loopback_addresses
from tests.support.processes import free_port, wait_until
from tests.support.settings import FAIRLY_STEADY
from tests.support.setup_folders import HOSTS, set_up
from tests.support.standalone import StandaloneCluster

pytestmark = [slow_test, needs_loopback_addresses, pytest.mark.builtin_transport]


class Site:
    def __init__(self, cluster, folder, capfd):
        self.cluster, self.folder, self._capfd = cluster, folder, capfd
        self.authority = Authority(folder)
        hosts = [node.address.partition(":")[0] for node in cluster.nodes]
        for name in "server", "peer":
            self.authority.write_secret(folder / name, self.authority.issue("raftkv.member", hosts))
        self.addresses = [f"{host}:{free_port()}" for host in hosts]
        self.root = self.profile("root")

    def profile(self, user):
        return self.authority.write_secret(self.folder / user, self.authority.issue(user, ()))

    def start(self, *ids):
        [text] = blocks("tls.md", "Start the nodes", "ini")
        settings = dict(line.split(" = ") for line in text.replace("/etc/raftkv", str(self.folder)).splitlines()[1:])
        for id in ids:
            self.cluster.configure(FAIRLY_STEADY | settings | {"CLIENT_LISTEN": self.addresses[id - 1]})
            self.cluster[id].start()

    def raftkv(self, *words, status=0):
        found = main([*map(str, words)])
        out, err = self._capfd.readouterr()
        assert (found, err.count("\n") if status else 1) == (status, 1), out + err
        return out + err

    def init(self, status=0, user="root"):
        timeout = "10ms" if status else "90"
        return self.raftkv(
            "init", self.addresses[0], "--profile", self.profile(user), "--timeout", timeout, status=status
        )

    def client(self, user="root", timeout=60):
        return Client(self.addresses, timeout, profile=self.profile(user))


@pytest.fixture
def site(tmp_path, capfd):
    addresses = [f"127.0.0.{10 + number}:{free_port()}" for number in (1, 2, 3)]
    with StandaloneCluster(tmp_path / "cluster", addresses=addresses) as cluster:
        yield Site(cluster, tmp_path, capfd)
        assert not [node for node in cluster.nodes if "Traceback" in node.log]


def test_init_needs_root_and_all_founders_and_founds_nothing_while_one_has_data(site):
    site.start(1, 2)
    assert "member 3 does not respond" in site.init(status=1)
    site.start(3)
    assert "not that of the user root" in site.init(status=1, user="shop")
    assert "port is for members" in site.raftkv("init", site.cluster[1].address, "--profile", site.root, status=1)
    assert "founded cluster" in site.init()
    assert "nothing to do" in site.init()
    with site.client() as root:
        assert (root.users.is_enabled(), root.users.all()) == (True, {"root": ["root"], "raftkv.backup": ["root"]})
        wait_until(lambda: all(member.applied_index and member.keys == 0 for member in root.status()), "all have data")

    site.cluster.kill()
    for id in 1, 2:
        shutil.rmtree(site.cluster[id].data_dir)
    site.start(1, 2, 3)
    assert "member 3 has data" in site.init(status=1)

    site.cluster.kill()
    for node in site.cluster.nodes:
        shutil.rmtree(node.data_dir)
    site.start(1, 2, 3)
    with site.client("shop", 3) as shop, pytest.raises(NotApplied, match="raftkv init"):
        shop.set("shop/order", "1")


def test_interrupted_init_can_be_repeated_and_gives_no_password_the_role_root(tmp_path, capfd, monkeypatch):
    def call_and_interrupt(surveyor, address, method, request):
        response = call(surveyor, address, method, request)
        if method.endswith("UserAdd"):
            raise KeyboardInterrupt
        return response

    call = Surveyor.call
    with StandaloneCluster(tmp_path / "cluster", addresses=[f"localhost:{free_port()}"]) as cluster:
        site = Site(cluster, tmp_path, capfd)
        site.start(1)
        with monkeypatch.context() as patch:
            patch.setattr(Surveyor, "call", call_and_interrupt)
            assert main(["init", site.addresses[0], "--profile", str(site.root), "--timeout", "90"]) == 130
        with site.client() as root:
            assert root.users.all() == {"raftkv.backup": []}
            assert "switched users on" in site.init()
            assert root.users.all() == {"root": ["root"], "raftkv.backup": ["root"]}

            root.users.remove("raftkv.backup")
            root.users.add("raftkv.backup", "a known password")
            assert "lacks the role root" in site.init(status=1)
            root.users.disable()
            assert "switched users on" in site.init()
            assert root.users.all()["raftkv.backup"] == ["root"]
        login = {"profile": site.profile("shop"), "user": "raftkv.backup", "password": "a known password"}
        with Client(site.addresses, 60, **login) as other, pytest.raises(NotApplied, match="password"):
            other.get("key")


def test_app_add_issues_nothing_and_a_repetition_changes_nothing(site, monkeypatch):
    def from_manual(heading):
        [line] = commands("tls.md", heading)
        line = line.replace("kv1.example.com:2379", site.addresses[0]).replace("root.", "tls.").replace("1GiB", "4MiB")
        return site.raftkv(*line.split()[1:], "--timeout", 60)

    site.start(1, 2, 3)
    monkeypatch.chdir(site.root)
    from_manual("Found the cluster")
    files = {*site.folder.glob("*"), *site.root.glob("*")}
    printed = from_manual("Add an application")
    assert "common name shop" in printed
    assert {*site.folder.glob("*"), *site.root.glob("*")} == files

    monkeypatch.setenv("RAFTKV_ADDRESSES", ",".join(site.addresses))
    monkeypatch.setenv("RAFTKV_PROFILE", str(site.root))
    with site.client() as root, site.client("shop") as shop:
        shop.set("shop/order", "1")
        with pytest.raises(NotApplied, match="permission denied"):
            shop.get("other")
        options = "--quota=1MiB", "--profile", site.profile("shop"), "--timeout", 60
        assert "only a user with the role root" in site.raftkv("app", "add", "blog", *options, status=1)
        with monkeypatch.context() as patch:
            patch.setattr("raftkv.client.users.Users._change", None)
            patch.setattr(Client, "set_quota", None)
            assert site.raftkv("app", "add", "shop", "--quota", "4MiB", "--timeout", 60) == printed

        site.raftkv("app", "add", "shop", "--quota", "8MiB", "--timeout", 60)
        advice = from_manual("Add an application").rpartition("to lower it, run: ")[2].strip()
        assert root.quotas()[1].max_bytes == 8 << 20
        site.raftkv("--profile", site.root, "-c", advice)
        assert root.quotas()[1].max_bytes == 4 << 20


def test_application_cannot_have_the_name_of_a_members_host(tmp_path, capfd):
    with StandaloneCluster(tmp_path / "cluster", addresses=[f"localhost:{free_port()}"]) as cluster:
        site = Site(cluster, tmp_path, capfd)
        site.start(1)
        site.init()
        options = "--quota=1MiB", "--address", site.addresses[0], "--profile", site.root, "--timeout", 60
        assert "the name of a member" in site.raftkv("app", "add", "localhost", *options, status=2)
        with site.client() as root:
            assert "localhost" not in root.users.all()


def test_certificate_of_setup_works_only_with_the_folder_that_records_its_cluster(site):
    set_up(site.folder / "setup", *HOSTS)
    admin = site.folder / "setup/admin"
    files = "--cacert", admin / "ca.pem", "--cert", admin / "client.pem", "--key", admin / "client.key"
    assert "cluster.json is missing" in site.raftkv("init", site.addresses[0], *files, status=1)
    (admin / "cluster.json").unlink()
    for command in ["init"], ["app", "add", "shop"]:
        assert "cluster.json is missing" in site.raftkv(*command, "--profile", admin, status=1)


def test_missing_arguments_are_named(site, monkeypatch):
    monkeypatch.delenv("RAFTKV_ADDRESSES")
    assert "--cacert, --cert and --key" in site.raftkv("init", site.addresses[0], status=2)
    assert "RAFTKV_ADDRESSES" in site.raftkv("init", "--cert", site.root / "tls.crt", status=2)
    assert "RAFTKV_ADDRESSES" in site.raftkv("app", "add", "shop", "--profile", site.root, status=1)
    assert "--abandon needs" in site.raftkv("init", site.addresses[0], "--profile", site.root, "--abandon=1", status=2)
