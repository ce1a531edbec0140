"""DOCTOR compares the settings that members should share."""

from pathlib import Path

import pytest

from raftkv.server.config import NodeConfig
from raftkv.server.config.shared import describe_shared
from raftkv.testing import RaftCluster
from raftkv.tools.doctor.cluster_checks import check_settings
from raftkv.tools.doctor.view import ExaminedCluster, look
from tests.modules.tools.doctor.test_findings import cluster


def differences(*settings, second_version=""):
    """The third member has the default numbers, and reports no other settings."""
    members = cluster()
    members[1].reply.version = second_version or members[1].reply.version
    for member, own in zip(members, settings, strict=False):
        numbers, others = describe_shared(NodeConfig(**own))
        member.reply.examination.settings.update(numbers)
        member.reply.examination.other_settings.update(others)
        assert b"secret" not in member.reply.SerializeToString()
    return [each.problem for each in check_settings(ExaminedCluster(members))]


def test_difference_is_named_without_the_member_that_reports_nothing():
    required = {"client_certs": "required"}
    optional = {"client_certs": "optional"}
    assert differences(required, optional) == ["CLIENT_CERTS differs: member 1 has required, member 2 has optional"]
    assert differences(required, required) == []


def test_default_of_client_certs_differs_from_the_former_one_only_with_a_ca(tmp_path):
    optional, ca = {"client_certs": "optional"}, {"tls_ca": tmp_path / "ca.pem"}
    assert differences({}, optional) == []
    assert differences(ca, ca | optional) == ["CLIENT_CERTS differs: member 1 has auto, member 2 has optional"]
    assert differences(ca, ca | optional, second_version="1.10.0") == []


def test_leases_are_compared_with_the_switch_of_1_10_0():
    """The third member is like one of 1.10.0 with LEASES = on."""
    on, off = {"leases": "on"}, {"leases": "off"}
    assert differences({}, {}) == []
    assert differences(on, on) == []
    assert differences({}, on) == ["LEASES differs: member 1 has auto, member 2 has on"]
    assert differences(off, on) == ["LEASES differs: member 1 has off, member 2 has on, member 3 has the default"]


@pytest.mark.parametrize(
    ("name", "one", "other"),
    [
        ("tls_min_version", "1.2", "1.3"),
        ("peer_tls_verify", "full", "ca"),
        ("etcd_version", "3.5.1", "3.5.2"),
        ("peer_tls_crl", Path("/secret"), None),
        ("peer_tls_name", "secret", "secret\udcff"),
        ("cors", "*", ""),
        ("http_hosts", "secret", "*"),
        ("token_ttl", 60, 61),
    ],
)
def test_each_kind_of_setting_is_compared(name, one, other):
    assert [problem.split()[0] for problem in differences({name: one}, {name: other})] == [name.upper()]


@pytest.mark.parametrize(
    ("name", "one", "other"),
    [
        ("name", "secret", ""),
        ("client_listen", "unix:///secret", ""),
        ("leader_priority", 1, 2),
        ("transport", "builtin", "grpcio"),
        ("tls_cert", Path("/secret/1.pem"), Path("/secret/2.pem")),
        ("cors", "https://a, https://secret", "https://secret,https://a"),
        ("http_hosts", "secret-1", "secret-2"),
        ("http_hosts", "", "*"),
    ],
)
def test_members_may_differ_in_their_own_names_paths_and_priorities(name, one, other):
    assert differences({name: one}, {name: other}) == []


def test_node_reports_its_settings(monkeypatch):
    monkeypatch.setattr("raftkv.tools.doctor.view.PAUSE_S", 0)
    with RaftCluster(1, settings={"CLIENT_CERTS": "off"}) as running:
        [member] = look(running.client()).members
    assert member.reply.examination.other_settings["CLIENT_CERTS"] == "off"
    assert "CLIENT_CERTS" not in member.settings, "`settings` has only numbers and switches"
