"""The manual's rollouts in a cluster that the last release has created, under a real kubelet."""

import json
import re
from datetime import datetime

import pytest

from tests.harness.hosts.cache import release
from tests.harness.hosts.hosts import Network
from tests.harness.hosts.images import IMAGE, OLD_IMAGE
from tests.harness.hosts.kubernetes import KUBECTL, ROLLED_OUT, Kubernetes
from tests.harness.hosts.manual import blocks
from tests.support.long_tests import long_test

pytestmark = long_test

DNS_CACHE_S = 30
NODES = "cluster/kubernetes/nodes.yaml"


@pytest.fixture(scope="module")
def kubernetes():
    with Network() as network:
        node = Kubernetes(network)
        node.create_released_cluster(release(), OLD_IMAGE)
        yield node


@pytest.fixture
def node(kubernetes):
    yield kubernetes
    kubernetes.show_pods()


def assert_dns_caches_could_expire(node, *pods):
    """The pods were replaced in this order."""
    times = node.run(f"{KUBECTL} get pods {' '.join(pods)} -o jsonpath={{.items[*].metadata.creationTimestamp}}")
    first, second, third = (datetime.strptime(each, "%Y-%m-%dT%H:%M:%S%z") for each in times.split())
    assert min(second - first, third - second).total_seconds() > DNS_CACHE_S


def test_upgrade_keeps_the_edits_and_brings_common_env_into_effect(node):
    node.run(rf"sed -i 's/^        env:/&\n        - {{ name: RAFTKV_MAX_WATCHES, value: \"777\" }}/' {NODES}")
    node.run(r"printf 'RAFTKV_LEASES=off\nRAFTKV_MAX_WATCHES=888\nNOTE=$(RAFTKV_LISTEN)$$\n' >cluster/common.env")
    with node.writer():
        node.run(f"raftkv setup cluster --image {IMAGE}")
        node.run(blocks("kubernetes.md", "Roll out a change")[0], 600)
    assert node.run(f"{KUBECTL} get pods -l app=raftkv -o jsonpath={{..containers[0].image}}").split() == [IMAGE] * 3
    assert_dns_caches_could_expire(node, "kv-2", "kv-1", "kv-0")
    found = node.run(f"{KUBECTL} exec kv-0 -- printenv RAFTKV_LEASES RAFTKV_MAX_WATCHES NOTE")
    assert found.split() == ["off", "777", "$(RAFTKV_LISTEN)$$"]
    assert "podAntiAffinity" in json.loads(node.run(f"{KUBECTL} get pod kv-0 -o jsonpath={{.spec.affinity}}"))


def test_rollout_is_refused_while_a_pod_is_down_and_its_repair_keeps_the_quorum(node):
    """It also replaces minReadySeconds by the probe's delay, which the manual gives for drains and older versions."""
    unchanged = f"{KUBECTL} get statefulset/kv pod/kv-1 pod/kv-2 -o jsonpath={{..generation}}{{..containerID}}"
    with node.writer():
        node.run(f"kubectl taint node host1 reserved:NoSchedule; {KUBECTL} delete pod kv-0")
        before = node.run(unchanged)
        printed = node.printed_steps(f"--image {IMAGE}")
        node.run(rf"sed -i 's/^      containers:/      tolerations: [{{ key: reserved }}]\n&/' {NODES}")
        node.run(rf"sed -i '/minReadySeconds/d; s/readinessProbe:/&\n          initialDelaySeconds: 35/' {NODES}")
        refused = node.attempt(printed)
        assert (refused.status, re.findall(r"kv-\d", refused.stderr)) == (1, ["kv-0"])
        refused = node.attempt(blocks("kubernetes.md", "Roll out a change")[0].replace("--timeout 2m", "--timeout 5s"))
        assert (refused.status, "timed out" in refused.stderr) == (1, True)
        assert node.run(unchanged) == before
        node.run(*blocks("kubernetes.md", "Repair a pod"), 400)
        node.run(ROLLED_OUT, 600)
    assert_dns_caches_could_expire(node, "kv-0", "kv-2", "kv-1")
    node.run("kubectl taint node host1 reserved-")
