"""After a boot, a machine's clock may be behind its certificate for a while."""

import shutil
import ssl
from contextlib import ExitStack

import pytest

from raftkv import Client
from raftkv.common.rpc.tls.contexts import certificates_of
from raftkv.server.config import ConfigError
from raftkv.server.node.tls import check_own_certificate
from tests.modules.server.node.test_addresses import node
from tests.modules.server.node.test_tls import refusal, tls_of
from tests.support.certificates import Authority
from tests.support.long_tests import slow_test
from tests.support.processes import free_addresses


@pytest.fixture
def authority(tmp_path):
    return Authority(tmp_path)


def settings(files, authority, prefix="TLS"):
    return {f"{prefix}_CERT": files.cert, f"{prefix}_KEY": files.key, f"{prefix}_CA": authority.ca}


@pytest.mark.parametrize("prefix", ["TLS", "PEER_TLS"])
def test_early_certificate_is_only_a_warning_but_connections_check_the_time(tmp_path, authority, prefix):
    early = tls_of(tmp_path, **settings(authority.issue_early("early"), authority, prefix))
    check_own_certificate(early, "localhost:1")
    [warning] = early.warnings
    assert warning.startswith(f"{prefix}_CERT")
    server, client = early.members.reloading.current
    with pytest.raises(ssl.SSLError, match="not yet valid"):
        certificates_of(server, client, "localhost")
    client.check_hostname, client.verify_mode = False, ssl.CERT_NONE
    with pytest.raises(ssl.SSLError, match="not yet valid"):
        certificates_of(server, client)


def test_other_faults_of_an_early_certificate_are_still_refused(tmp_path, authority):
    files = authority.issue_early("early")
    assert "would refuse" in refusal(tmp_path, **settings(files, Authority(tmp_path, "other"), "PEER_TLS"))
    with pytest.raises(ConfigError, match="not for this member's host"):
        check_own_certificate(tls_of(tmp_path, **settings(files, authority)), "elsewhere:1")


def test_early_certificate_does_not_replace_a_valid_one(tmp_path, authority):
    files = authority.issue("valid")
    tls = tls_of(tmp_path, **settings(files, authority))
    before = tls.clients.reloading.current, tls.members.reloading.current
    for new, old in zip(authority.issue_early("early"), files, strict=True):
        shutil.copy(new, old)
    tls.refresh()
    assert (tls.clients.reloading.current, tls.members.reloading.current) == before


@slow_test
def test_cluster_and_client_go_on_once_the_certificates_are_valid(tmp_path, authority, monkeypatch):
    addresses = free_addresses(3)
    for name, path in settings(authority.issue_early("early", 8), authority).items():
        monkeypatch.setenv(f"RAFTKV_{name}", str(path))
    own = authority.issue_early("client", 11)
    with ExitStack() as running:
        for member in "123":
            (tmp_path / member).mkdir()
            running.enter_context(node(tmp_path / member, member, *addresses))
        with Client(addresses, ca=authority.ca, cert=own.cert, key=own.key, timeout=60) as client:
            client.set("key", "value")
            assert client.get("key") == b"value"
