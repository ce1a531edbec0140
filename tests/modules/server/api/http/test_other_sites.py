"""A page of another site reads nothing at any route, and monitoring works under any host name."""

import http.client
import ssl

import pytest

from raftkv.server.api.state_gate import KINDS
from raftkv.testing import RaftCluster
from tests.support.processes import free_addresses, wait_until

QUEUE = "payouts"
BROWSER = {"User-Agent": "Mozilla/5.0", "Accept-Language": "en"}
PROBES = ["/health", "/livez", "/readyz", "/version", "/debug/vars"]
WEB_PAGES = [path for path in KINDS if path == "/" or path.endswith(".json")]


@pytest.fixture(scope="module")
def monitoring():
    return free_addresses(1)[0]


@pytest.fixture(scope="module")
def node(monitoring):
    with RaftCluster(1, {"MONITORING_LISTEN": monitoring}) as cluster, cluster.client() as client:
        client.queue(QUEUE).put("job", delay=3600)  # such a queue gets a label at once
        for address in cluster.addresses[0], monitoring:
            wait_until(lambda address=address: QUEUE in ask(address, "/metrics")[2], "the metrics name the queue")
        yield cluster.nodes[0]


def ask(address, path, headers=(), method="GET", context=None):
    """Return the status, the origins that may read the response, and its text."""
    connection = (
        http.client.HTTPSConnection(address, timeout=30, context=context)
        if context
        else http.client.HTTPConnection(address, timeout=30)
    )
    try:
        connection.request(method, path, headers=dict(headers))
        response = connection.getresponse()
        return response.status, response.getheader("Access-Control-Allow-Origin"), response.read().decode()
    finally:
        connection.close()


@pytest.mark.parametrize("method", ["GET", "OPTIONS"])
def test_no_route_lets_another_origin_read_it(node, monitoring, method):
    for address in node.address, monitoring:
        for path in *KINDS, "/v3/kv/range", "/unknown":
            assert ask(address, path, {"Origin": "https://foreign.example"}, method)[1] is None, path


def test_web_pages_refuse_a_foreign_host_name_and_the_node_logs_it_once(node):
    assert "/usage.json" in WEB_PAGES
    for path in WEB_PAGES:
        status, _, text = ask(node.address, path, {"Host": "foreign.example:80"})
        assert status == 421, path
        assert "add 'http://foreign.example:80' to the setting CORS" in text
        assert ask(node.address, path, BROWSER)[0] == 200, path
    wait_until(lambda: "refused request: web page: the host name" in node.log, "the node logs the refusal")
    assert node.log.count("refused request: web page") == 1


@pytest.mark.parametrize("browser", [BROWSER, {"User-Agent": "Prometheus/3.0.0", "Accept-Language": ""}])
def test_metrics_under_a_foreign_host_name_are_refused_only_to_browsers(node, monitoring, browser):
    for address in node.address, monitoring:
        assert ask(address, "/metrics", {"Host": "foreign.example", **browser})[0] == 421
        assert QUEUE in ask(address, "/metrics", {"Host": "foreign.example", "User-Agent": "Prometheus/3.0.0"})[2]
        assert QUEUE in ask(address, "/metrics", browser)[2]


@pytest.mark.parametrize("path", PROBES)
def test_probes_work_under_any_host_name(node, path):
    assert ask(node.address, path, {"Host": "foreign.example", **BROWSER})[0] == 200


def test_page_works_under_any_name_behind_a_proxy_with_tls(node):
    headers = {"Host": "kv.example", "Sec-Fetch-Site": "same-origin", **BROWSER}
    assert ask(node.address, "/raft.json", headers)[0] == 200


def test_page_works_under_any_name_with_tls():
    with RaftCluster(1, tls=True) as cluster:
        context = ssl.create_default_context(cafile=cluster.ca)
        assert ask(cluster.addresses[0], "/raft.json", {"Host": "kv.example"}, context=context)[0] == 200
