"""The page that shows the cluster, and its data, at the nodes of a real cluster."""

import http.client
import json
import ssl
import urllib.request
from base64 import b64decode
from contextlib import closing
from dataclasses import asdict
from itertools import batched
from unittest import mock

import pytest

from raftkv.server.api.http.observation import Observation
from raftkv.server.web.observed import ObservedMember
from raftkv.testing import RaftCluster
from raftkv.tools.doctor.diagnosis import diagnose
from tests.support.http_errors import raises_status
from tests.support.long_tests import slow_test
from tests.support.processes import wait_until
from tests.support.settings import STEADY


@pytest.fixture(scope="module")
def cluster():
    with RaftCluster(3, STEADY) as cluster:
        yield cluster


@pytest.fixture(autouse=True)
def _whole(request):
    yield
    if "cluster" in request.fixturenames:
        request.getfixturevalue("cluster").restore()


def get(node, path="/raft.json", token=None, **tls):
    headers = {} if token is None else {"Authorization": token}
    scheme = "https" if tls else "http"
    request = urllib.request.Request(f"{scheme}://{node.address}{path}", headers=headers)
    with urllib.request.urlopen(request, timeout=20, **tls) as response:
        return response.headers, response.read()


def moment(node, query="", **access):
    return json.loads(get(node, f"/raft.json{query}", **access)[1])


def serves(node):
    """Whether the page shows a leader that serves."""
    return any(member["serving"] and member["state"] == "up" for member in moment(node)["members"])


def states(node, **access):
    return [member["state"] for member in moment(node, **access)["members"]]


def test_each_node_shows_all_members(cluster):
    for node in cluster.nodes:
        wait_until(lambda node=node: states(node) == ["up"] * 3 and serves(node), f"all members at {node}")
        found = moment(node)
        assert [member["id"] for member in found["members"]] == [1, 2, 3]
        assert all(member.keys() == ObservedMember.__annotations__.keys() for member in found["members"])
        assert "leader" in [event["kind"] for event in found["events"]]


def test_next_response_has_only_what_is_new(cluster):
    node = cluster.nodes[0]
    wait_until(lambda: moment(node)["events"], "the first events")
    first = moment(node)
    known = f"?run={first['run']}&after={first['events'][-1]['number']}&since={first['time']}"
    wait_until(lambda: moment(node, known)["traffic"], "messages since then")
    # A member may report an event at any time.
    numbers, after = [event["number"] for event in moment(node, known)["events"]], first["events"][-1]["number"]
    assert numbers == [*range(after + 1, after + 1 + len(numbers))]


def test_killed_leader_is_replaced_on_the_page(cluster):
    leader = cluster.leader()
    node = cluster.followers()[0]
    moment(node)
    leader.kill()
    wait_until(lambda: states(node)[leader.id - 1] == "unreachable", "the dead leader")
    wait_until(
        lambda: any(member["serving"] and member["state"] == "up" for member in moment(node)["members"]), "a new one"
    )


def test_picture_shows_a_paused_member_as_unreachable(cluster):
    paused, node = cluster.followers()
    paused.pause()
    expected = ["unreachable" if id == paused.id else "up" for id in (1, 2, 3)]
    wait_until(lambda: states(node) == expected, "only the paused member is unreachable")


def test_data_are_for_this_site_alone_and_the_page_runs_no_foreign_script(cluster):
    headers, _ = get(cluster.nodes[0])
    assert headers["Access-Control-Allow-Origin"] is None
    assert headers["Cache-Control"] == "no-store"
    headers, page = get(cluster.nodes[0], "/")
    assert page.startswith(b"<!DOCTYPE html>")
    assert "default-src 'none'" in headers["Content-Security-Policy"]
    assert "frame-ancestors 'none'" in headers["Content-Security-Policy"]


@pytest.mark.parametrize("query", ["after=x", "since=x", "after=1&since="])
def test_invalid_query_is_refused_or_ignored(cluster, query):
    with closing(http.client.HTTPConnection(cluster.nodes[0].address, timeout=20)) as connection:
        connection.request("GET", f"/raft.json?{query}")
        assert connection.getresponse().status == (200 if query.endswith("=") else 400)


def test_setting_removes_the_page_and_its_data():
    with RaftCluster(1, {"WEB_PAGE": "off"}) as cluster:
        for path in ("/", "/raft.json", "/doctor.json", "/queues.json"):
            with raises_status(404):
                get(cluster.nodes[0], path)


@slow_test
def test_data_need_a_user_and_tls_where_clients_do():
    with RaftCluster(3, STEADY, tls=True, users={"ann": "secret"}) as cluster:
        node = cluster.nodes[0]
        tls = {"context": ssl.create_default_context(cafile=cluster.ca)}
        for token in (None, "invented"):
            with raises_status(401):
                moment(node, token=token, **tls)
            for path in ("/doctor.json", "/queues.json"):
                with raises_status(401):
                    get(node, path, token, **tls)
        assert get(node, "/", **tls)[1].startswith(b"<!DOCTYPE html>")
        login = json.dumps({"name": "ann", "password": "secret"}).encode()
        url = f"https://{node.address}/v3/auth/authenticate"
        with urllib.request.urlopen(url, login, timeout=20, **tls) as response:
            token = json.load(response)["token"]
        wait_until(lambda: states(node, token=token, **tls) == ["up"] * 3, "all members respond to the node")
        report = json.loads(get(node, "/doctor.json", token, **tls)[1])
        assert report["summary"].startswith("3 of 3 members respond")
        with cluster.client() as client:
            client.queue("mail").put(1)
        follower = cluster.followers()[0]
        wait_until(
            lambda: any(q["oldest_age"] > 1 for q in queues(follower, token, **tls)), "the leader tells its time"
        )


def queues(node, token=None, **tls):
    return json.loads(get(node, "/queues.json", token, **tls)[1])["queues"]


@slow_test
def test_age_of_a_job_grows_at_a_follower_of_an_idle_cluster_and_is_shown_without_a_leader(cluster):
    with cluster.client() as client:
        client.queue(b"\xff").put(1)
    follower, other = cluster.followers()
    wait_until(lambda: any(queue["oldest_age"] > 2 for queue in queues(follower)), "the job is two seconds old")
    cluster.leader().kill()
    other.kill()
    [queue] = queues(follower)
    assert (queue["name"], queue["waiting"], queue["failed"]) == ("/w==", 1, 0)


@slow_test
def test_page_gets_the_queues_of_all_steps_in_order(cluster):
    names = [b"devices/%03d" % number for number in range(450)]
    with cluster.client() as client:
        for some in batched(names, 50):
            client.transaction(then=[client.queue(name).putting(1) for name in some])
    listed = [b64decode(queue["name"]) for queue in queues(cluster.leader())]
    assert [name for name in listed if name.startswith(b"devices/")] == names


@slow_test
def test_findings_are_those_of_the_command(cluster):
    stopped, node = cluster.followers()
    stopped.kill()
    with cluster.client() as client:
        (expected,) = (asdict(each) for each in diagnose(client).findings if each.name == "unreachable")
    assert expected in json.loads(get(node, "/doctor.json")[1])["findings"]


def test_data_of_the_page_have_no_keys_or_values(cluster):
    """Any user may read them, also one without rights."""
    with cluster.client() as client:
        client.set("secret key", "secret value")
    assert all(b"secret" not in get(cluster.leader(), path)[1] for path in ("/raft.json", "/doctor.json"))


def test_request_whose_work_fails_is_aborted():
    server, response = mock.MagicMock(run_in_background=lambda work: work()), mock.Mock()
    pages = Observation(server, mock.Mock(side_effect=RuntimeError("can't start new thread"))).pages
    with pytest.raises(RuntimeError, match="new thread"):
        pages["/doctor.json"](mock.MagicMock(), response)
    response.session.abort.assert_called_once()
