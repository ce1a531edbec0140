"""DOCTOR as a command, at a real cluster."""

import json
import re
import threading
from contextlib import closing, suppress

import pytest

from raftkv import Client, Error
from raftkv.testing.cluster import RaftCluster
from raftkv.tools.doctor.diagnosis import diagnose
from raftkv.tools.doctor.view import examine_cluster
from raftkv.tools.shell.main import main
from tests.harness.nemesis.conditions import Conditions, prepare
from tests.harness.nemesis.proxy import ProxiedNetwork
from tests.support.long_tests import long_test, slow_test, slow_variants
from tests.support.processes import Cluster, wait_until
from tests.support.settings import STEADY


@pytest.fixture(scope="module")
def cluster():
    with RaftCluster(3, STEADY) as cluster:
        yield cluster


@slow_test
def test_doctor_finds_nothing_wrong_with_a_new_cluster(cluster, capfd):
    assert main(["doctor", cluster.addresses[0]]) == 0
    assert capfd.readouterr().out.startswith("all is well: 3 of 3 members respond, member ")


@pytest.mark.parametrize("command", [["doctor"], ["-c", "DOCTOR"]])
@slow_variants
def test_url_may_follow_the_command_like_an_address(command, cluster, capfd):
    main([*command, f"raftkv://{cluster.addresses[0]}?timeout=60"])
    assert "3 of 3 members respond" in capfd.readouterr().out


@pytest.mark.parametrize(
    ("name", "shown"),
    [("注文" * 2, "'注文注文'"), ("注文" * 20, f"'{'注文' * 13}'...'{'注文' * 4}'")],
    ids=["short", "long"],
)
def test_doctor_prints_a_japanese_name_as_text(cluster, capfd, name, shown):
    with cluster.client() as client:
        queue = client.queue(name, max_attempts=1)
        queue.put(1)
        queue.take().release()
    main(["doctor", cluster.addresses[0]])
    cluster.clear()
    assert f"the queue {shown} has 1 failed job" in capfd.readouterr().out


@pytest.mark.parametrize("stem", ["q" * 90, "q" * 200, "注" * 70], ids=["whole", "abridged", "split-character"])
def test_doctor_shows_the_ends_of_long_names(cluster, capfd, stem):
    with cluster.client() as client:
        for ending in "ab":
            queue = client.queue(stem + ending, max_attempts=1)
            queue.put(1)
            queue.take().release()
    main(["doctor", cluster.addresses[0]])
    cluster.clear()
    assert re.findall(r"(..)' has 1 failed job", capfd.readouterr().out) == [f"{stem[-1]}a", f"{stem[-1]}b"]


def test_doctor_marks_the_cut_in_a_long_exception(cluster, capfd):
    stop = threading.Event()

    def fail():
        stop.set()
        raise ValueError("é" * 2000)

    with cluster.client() as client:
        client.every("poll", 600, fail, stop=stop)
    main(["doctor", cluster.addresses[0]])
    cluster.clear()
    assert f"ValueError: {'é' * 499}…\n" in capfd.readouterr().out


def test_doctor_shows_what_each_member_has_measured(cluster):
    measured = r"member \d: sync [\d.]+ ms(; to \d: round trip [\d.]+ ms){2}"
    with Client(cluster.addresses) as client:

        def lines():
            return [line for line in diagnose(client).text().splitlines() if re.fullmatch(measured, line)]

        wait_until(lambda: len(lines()) == 3, "each member has pinged the others")


def test_doctor_names_the_missing_member_to_programs(cluster, capfd):
    stopped = cluster.followers()[0]
    stopped.kill()
    assert main([cluster.leader().address, "doctor", "--json"]) == 1
    reply = json.loads(capfd.readouterr().out)
    assert (reply["ok"], reply["code"]) == (False, "FAILED_PRECONDITION")
    assert [(each["name"], each["members"]) for each in reply["value"]] == [("unreachable", [stopped.id])]
    assert [*reply["value"][0]] == ["level", "name", "problem", "mend", "members"]


def test_member_that_stops_during_the_examination_is_reported_like_a_stopped_one(monkeypatch):
    with RaftCluster(1) as cluster, Client(cluster.addresses) as client:
        rows = client.status()
        cluster.leader().kill()
        monkeypatch.setattr(client, "status", lambda: rows)
        [member] = examine_cluster(client).members
    assert member.error == "connection refused"


def test_client_without_tls_gets_the_reason_and_the_advice_apart():
    with RaftCluster(1, tls=True) as cluster, Client(cluster.addresses) as client:
        [finding] = diagnose(client).findings
    assert finding.name == "refused"
    assert "--cacert" in finding.mend
    assert "--cacert" not in finding.problem


def test_wrong_password_is_not_taken_for_a_lost_majority():
    with RaftCluster(1, users={"ann": "right"}) as cluster, Client(cluster.addresses, user="ann", password="x") as ann:
        [finding] = diagnose(ann).findings
    assert finding.name == "refused"
    assert "password" in finding.mend


@long_test
def test_slow_syncs_and_distance_are_named_and_the_network_is_not_blamed(tmp_path):
    """A busy machine only makes the nodes slower. Its stalls may then explain the syncs."""

    def names_all():
        with suppress(Error):
            for _ in range(4):
                client.set("key", "value")
        found = {(each.name, *each.members) for each in diagnose(client).findings}
        slow = all(found & {("slow_disk", id), ("starved", id)} for id in (1, 2, 3))
        return slow and ("short_lease",) in found and found

    with closing(ProxiedNetwork(3)) as network, Cluster(tmp_path, 3, addresses=network.addresses) as cluster:
        prepare(cluster, on_grpcio=False)
        network.connect(cluster)
        cluster.start()
        cluster.leader()
        Conditions(rtt=350, sync=600).impose(cluster, network)
        with Client(cluster.addresses) as client:
            found = wait_until(names_all, "DOCTOR names the disks and the lease", 120)
    assert not any((("slow_disk", id) in found and ("slow_member", id) in found) for id in (1, 2, 3))
