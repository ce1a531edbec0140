"""DOCTOR as a command, at a real cluster."""

import json

import pytest

from raftkv import Client
from raftkv.cli.client import main
from raftkv.doctor.view import look
from raftkv.testing.cluster import RaftCluster
from tests.support.settings import STEADY


@pytest.fixture(scope="module")
def cluster():
    with RaftCluster(3, STEADY) as cluster:
        yield cluster


def test_doctor_finds_nothing_wrong_with_a_new_cluster(cluster, capfd):
    assert main(["doctor", cluster.addresses[0]]) == 0
    assert capfd.readouterr().out.startswith("all is well: 3 of 3 members answer, member ")


def test_doctor_names_the_missing_member_to_programs(cluster, capfd):
    stopped = cluster.followers()[0]
    stopped.kill()
    assert main([cluster.leader().address, "doctor", "--json"]) == 1
    reply = json.loads(capfd.readouterr().out)
    assert reply["ok"]
    assert [(each["name"], each["members"]) for each in reply["value"]] == [("unreachable", [stopped.id])]
    assert [*reply["value"][0]] == ["level", "name", "problem", "mend", "members"]


def test_member_that_stops_during_the_examination_is_reported_like_a_stopped_one(monkeypatch):
    with RaftCluster(1) as cluster, Client(cluster.addresses) as client:
        rows = client.status()
        cluster.leader().kill()
        monkeypatch.setattr(client, "status", lambda: rows)
        [member] = look(client).members
    assert member.error == "connection refused"
