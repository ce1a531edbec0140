"""DOCTOR compares the settings that members should share."""

from pathlib import Path

import pytest

from raftkv.server.config import NodeConfig
from raftkv.server.config.shared import describe_shared
from raftkv.testing import RaftCluster
from raftkv.tools.doctor.cluster_checks import check_settings
from raftkv.tools.doctor.view import ExaminedCluster, examine_cluster
from tests.modules.tools.doctor.test_findings import cluster


def differences(*settings):
    """The third member has the default numbers, and reports no other settings."""
    members = cluster()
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


def test_leases_are_compared_with_a_member_of_2_0_0_that_reports_off_among_the_numbers():
    members = cluster()
    members[0].reply.examination.settings["LEASES"] = "off"
    for member in members[1:]:
        member.reply.examination.other_settings.update(describe_shared(NodeConfig(leases="off"))[1])
    assert not [*check_settings(ExaminedCluster(members))]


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
        ("leases", "off", "auto"),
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
        [member] = examine_cluster(running.client()).members
    assert member.reply.examination.other_settings["CLIENT_CERTS"] == "off"
    assert "CLIENT_CERTS" not in member.settings, "`settings` has only numbers and switches"
