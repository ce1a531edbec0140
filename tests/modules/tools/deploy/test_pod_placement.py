"""The real kube-scheduler spreads the pods over zones and hosts. The nodes are only objects, without a kubelet."""

import json
import uuid
from collections import Counter

import pytest
import yaml

from benchmarks import programs
from benchmarks.kubernetes.servers import SCHEDULER, ControlPlane
from raftkv.testing import RaftCluster
from tests.support.long_tests import long_test
from tests.support.pods import DEPLOY
from tests.support.setup_folders import HOSTS, set_up

KUBERNETES = programs.INSTALLED / "kubernetes/bin"
ZONE = "topology.kubernetes.io/zone"
TRIALS = 12
"""The scheduler chooses among equal nodes at random, and takes no seed."""

pytestmark = [long_test, pytest.mark.skipif(not (KUBERNETES / SCHEDULER).exists(), reason=programs.INSTALL)]


@pytest.fixture(scope="module")
def servers(tmp_path_factory):
    directory = tmp_path_factory.mktemp("servers")
    with RaftCluster(1) as store, ControlPlane(KUBERNETES, directory, store.addresses) as servers:
        servers.start_apiserver()
        servers.start_scheduler()
        yield servers


@pytest.fixture(params=["deploy", "setup"])
def template(request, tmp_path):
    set_up(tmp_path, *HOSTS, "--for", "kubernetes")
    path = DEPLOY / "kubernetes.yaml" if request.param == "deploy" else tmp_path / "kubernetes/nodes.yaml"
    template = [*yaml.safe_load_all(path.read_text())][-1]["spec"]["template"]
    template["spec"].setdefault("volumes", []).append({"name": "data", "emptyDir": {}})
    return template


def new_namespace(servers):
    name = uuid.uuid4().hex
    servers.api.post("/api/v1/namespaces", {"metadata": {"name": name}})
    servers.api.post(f"/api/v1/namespaces/{name}/serviceaccounts", {"metadata": {"name": "default"}})
    return name


def schedule(servers, template, count, selector):
    """Create pods in a new namespace, and return the names of their nodes."""

    def nodes():
        return [pod["spec"].get("nodeName") for pod in servers.api.get(pods)["items"]]

    pods = f"/api/v1/namespaces/{new_namespace(servers)}/pods"
    for number in range(count):
        metadata = template["metadata"] | {"name": f"kv-{number}"}
        servers.api.post(pods, {"metadata": metadata, "spec": template["spec"] | {"nodeSelector": selector}})
    servers.wait_for(lambda: all(nodes()), "all pods have a node")
    return nodes()


def add_nodes(servers, template, zones):
    """Add a node for each letter, in that zone; "-" is none. Returns their selector, and their zones by name."""
    pool = uuid.uuid4().hex
    nodes = {f"{pool}-{number}": zone for number, zone in enumerate(zones)}
    for name, zone in nodes.items():
        labels = {"pool": pool, "kubernetes.io/hostname": name} | ({} if zone == "-" else {ZONE: zone})
        status = {"capacity": {"cpu": "1000", "memory": "8Ti", "pods": "110"}}
        servers.api.post("/api/v1/nodes", {"metadata": {"name": name, "labels": labels}, "status": status})
        ready = json.dumps({"spec": {"taints": None}}).encode()
        servers.api.call("PATCH", f"/api/v1/nodes/{name}", ready, content_type="application/merge-patch+json")
    schedule(servers, template, 1, labels)  # once it has a node, the scheduler knows all of them
    return {"pool": pool}, nodes


@pytest.mark.parametrize(
    ("zones", "pods_by_zone"),
    [
        ("aaabbbccc", [1, 1, 1]),
        ("aaaaaabc", [1, 1, 1]),
        ("aaabbbccc", [1, 2, 2]),
        ("aab", [1, 2]),
        ("aaa", [3]),
        ("---", [3]),
    ],
)
def test_pods_are_spread_over_zones_and_hosts(zones, pods_by_zone, servers, template):
    selector, zone_of = add_nodes(servers, template, zones)
    trials = [schedule(servers, template, sum(pods_by_zone), selector) for _ in range(TRIALS)]
    assert [sorted(Counter(map(zone_of.get, nodes)).values()) for nodes in trials] == [pods_by_zone] * TRIALS
    assert [nodes for nodes in trials if len({*nodes}) < len(nodes)] == []


def test_pods_that_are_bound_to_one_zone_are_not_stranded(servers, template):
    """The selector confines them as their volumes would."""
    selector, zone_of = add_nodes(servers, template, "abc")
    assert [zone_of[each] for each in schedule(servers, template, 3, selector | {ZONE: "a"})] == ["a"] * 3
