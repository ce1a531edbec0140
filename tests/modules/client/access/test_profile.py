"""Which addresses and files a client takes from its arguments, a profile and the environment."""

import pickle

import pytest

from raftkv import Client, NotApplied, WrongType, WrongValue
from raftkv.client.internal import reopened
from raftkv.contrib.common import close_clients, shared_client
from raftkv.contrib.settings import client_settings
from raftkv.server.config import load_config
from raftkv.testing import RaftCluster
from raftkv.testing.plugin import _as_default
from raftkv.tools.certificates import new_ca
from raftkv.tools.shell.commands.programs import environment_of
from tests.support.certificates import Authority
from tests.support.long_tests import slow_test
from tests.support.setup_folders import write_profile


@pytest.fixture(autouse=True)
def profiles(tmp_path, monkeypatch):
    ca = new_ca("ca", 1)
    for port, name in enumerate("ab", 1):
        write_profile(tmp_path / name, name, [f"127.0.0.1:{port}"], ca)
    monkeypatch.chdir(tmp_path)
    monkeypatch.delenv("RAFTKV_ADDRESSES")
    monkeypatch.setenv("RAFTKV_PROFILE", "a")


def target(addresses=None, **options):
    """The addresses, and the folder of the certificate. The client does not connect."""
    with Client(addresses, **options) as client, pickle.loads(pickle.dumps(client)) as copy:
        found = environment_of(copy)
    return found["RAFTKV_ADDRESSES"], found.get("RAFTKV_CERT", "/").split("/")[-2]


def test_client_that_replaces_an_interrupted_one_keeps_its_profile(tmp_path):
    with Client(profile="b") as client:
        before = environment_of(client)
    with reopened(client) as new:
        assert environment_of(new) == before
    assert before["RAFTKV_PROFILE"] == str(tmp_path / "b")


def test_arguments_override_the_variable():
    assert target() == target("raftkv://") == ("https://127.0.0.1:1", "a")
    assert target(profile="b") == target("raftkv://?profile=b") == ("https://127.0.0.1:2", "b")
    assert target("127.0.0.1:3", profile="b") == ("https://127.0.0.1:3", "b")
    assert target(cert="b/client.pem", key="b/client.key") == ("https://127.0.0.1:1", "b")
    assert target("127.0.0.1:1", profile=False) == ("127.0.0.1:1", "")
    addresses, options = client_settings("", {"PROFILE": "b"})
    assert target(addresses, **options) == target(profile="b")


def test_variable_spares_only_other_clusters_of_this_machine(monkeypatch):
    assert target("localhost:1") == ("https://localhost:1", "a")
    assert target("balancer.invalid:1") == ("https://balancer.invalid:1", "a")
    monkeypatch.setenv("RAFTKV_ADDRESSES", "127.0.0.1:3")
    assert target() == target("raftkv://") == target("127.0.0.1:3") == ("127.0.0.1:3", "")
    assert target(profile="b") == ("https://127.0.0.1:2", "b")


@pytest.mark.parametrize("encoding", ["utf-8", "utf-8-sig", "utf-16"])
def test_addresses_may_be_edited_on_any_system(tmp_path, encoding):
    (tmp_path / "a/addresses").write_bytes("# é\r\n127.0.0.1:4\r\n\r\n [::1]:5 ".encode(encoding))
    assert target()[0] == "https://127.0.0.1:4 https://[::1]:5"


def test_secret_of_cert_manager_is_a_profile_with_addresses_beside_it(tmp_path, monkeypatch):
    authority = Authority(tmp_path)
    secret = authority.write_secret(tmp_path / "secret", authority.issue("shop", ()))
    monkeypatch.setenv("RAFTKV_PROFILE", "secret")
    with pytest.raises(WrongValue, match="has no addresses; give them as an argument, or in RAFTKV_ADDRESSES"):
        Client()
    assert target("127.0.0.1:3", profile="secret") == ("https://127.0.0.1:3", "secret")
    assert target("raftkv://kv.invalid:1?profile=secret") == ("https://kv.invalid:1", "secret")
    monkeypatch.setenv("RAFTKV_ADDRESSES", "kv.invalid:2")
    assert target() == target("raftkv://") == target(profile="secret") == ("https://kv.invalid:2", "secret")
    (secret / "addresses").write_text("kv.invalid:4")
    assert target(profile="secret") == ("https://kv.invalid:4", "secret")
    (secret / "ca.crt").unlink()
    with pytest.raises(WrongValue, match=r"ca\.crt"):
        Client()


def test_broken_profile_is_named_and_never_replaced_by_the_default_address(tmp_path):
    for content in b"", b"nonsense", b"\xff\0\1":
        (tmp_path / "a/addresses").write_bytes(content)
        with pytest.raises(WrongValue, match=r"^RAFTKV_PROFILE: .*a/addresses"):
            Client()
    (tmp_path / "b/client.key").unlink()
    for name, problem in ("", "empty"), ("missing", "DIR/admin"), ("a/ca.pem", "DIR/admin"), ("b", "client.key"):
        with pytest.raises(WrongValue, match=problem):
            Client(profile=name)
    with pytest.raises(WrongType):
        Client(profile=True)


def test_nodes_ignore_the_variable():
    assert load_config(None, {"RAFTKV_PROFILE": "a"}) == load_config(None, {})


@slow_test
def test_cluster_of_a_test_works_despite_the_variable(request):
    request.addfinalizer(close_clients)
    shared_client("raftkv://")
    with RaftCluster(1) as cluster, Client(cluster.addresses) as client:
        client.set("k", "v")
        assert cluster.client().get("k") == b"v"
        with Client() as earlier, _as_default(cluster):
            assert shared_client("raftkv://").get("k") == b"v"
            with pytest.raises(NotApplied, match="before the test"):
                earlier.get("k")
