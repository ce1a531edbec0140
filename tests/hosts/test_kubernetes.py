"""The manual's steps for Kubernetes, under a real kubelet. Each test leaves a healthy cluster for the next one."""

import json
import re

import pytest
import yaml

from tests.harness.hosts.cache import release
from tests.harness.hosts.hosts import Network
from tests.harness.hosts.images import IMAGE, OLD_IMAGE
from tests.harness.hosts.kubernetes import KUBECTL, ROLLED_OUT, Kubernetes
from tests.harness.hosts.manual import blocks
from tests.support.long_tests import long_test
from tests.support.processes import wait_until

pytestmark = long_test

RAFTKV = "raftkv --profile cluster/admin --timeout 60"
APPLY = "kubectl apply -f cluster/kubernetes"
STOP = f"{KUBECTL} scale statefulset kv --replicas=0"
PODS = "kv-0", "kv-1", "kv-2"


@pytest.fixture(scope="module")
def kubernetes():
    with Network() as network:
        yield Kubernetes(network)


@pytest.fixture
def node(kubernetes):
    """It has the manual's cluster, and runs forward.sh."""
    if not kubernetes.succeeds("test -e cluster"):
        kubernetes.create_cluster()
    yield kubernetes
    kubernetes.show_pods()


def wait_for_voters(node, count=3):
    check = f"test $({RAFTKV} MEMBERS | grep -cE 'voter|leader') = {count}"
    wait_until(lambda: node.succeeds(check), f"there are {count} voters", 180)
    node.run(ROLLED_OUT)


def assert_all_pods_respond(node, count=3):
    report = node.attempt("raftkv doctor --profile cluster/admin").stdout
    assert not re.search("critical|does not respond|TLS handshake|out of reach", report, re.I), report
    assert len(re.findall("leader|follower", node.run(f"{RAFTKV} STATUS").partition("\n")[2], re.I)) >= count


def back_up(node):
    """Returns the backup's name."""
    node.run(f"{KUBECTL} create job now --from cronjob/kv-backup")
    node.run(f"{KUBECTL} wait --for condition=complete job/now --timeout 200s; {KUBECTL} delete job/now")
    return node.run("cluster/admin/backups").split()[-1]


def recover(node, words):
    token = node.run(f"cluster/admin/recover {words}").split()[-1]
    node.run(f"cluster/admin/recover {words} --confirm={token}")


def start_beside(node, recovered):
    node.run(f"{KUBECTL} scale statefulset kv --replicas=3")
    for id, pod in enumerate(PODS, 1):
        if pod != recovered:
            node.run(f"{RAFTKV} MEMBER ADD {id}={pod}.kv.store.svc.cluster.local:2380")
    wait_for_voters(node)
    node.run("raftkv init --profile cluster/admin")


def test_cluster_of_the_last_release_is_upgraded_under_a_writer(kubernetes):
    node = kubernetes
    node.create_released_cluster(release(), OLD_IMAGE)
    with node.writer():
        node.run(f"raftkv setup cluster --image {IMAGE}")
        forward = node.start("cluster/admin/forward.sh", "forward.log")
        node.run(f"{APPLY}; {ROLLED_OUT}", 600)
        assert_all_pods_respond(node)
    assert node.run(f"{KUBECTL} get pods -l app=raftkv -o jsonpath={{..containers[0].image}}").split() == [IMAGE] * 3
    assert back_up(node).endswith(".raftkv")
    node.network.admin.stop(forward)
    node.run("kubectl delete namespace/store; rm -r cluster")


def test_typo_stops_the_rollout_at_the_first_pod(node):
    others = f"{KUBECTL} get pods kv-0 kv-1 -o jsonpath={{..containerID}}"
    before = node.run(others)
    with node.writer():
        node.run(f"sed -i s/RAFTKV_HISTORY_RETENTION/RAFTKV_HISTORY_RETENSION/ cluster/kubernetes/nodes.yaml; {APPLY}")
        has_failed = f"{KUBECTL} logs kv-2 --previous | grep RETENSION"
        wait_until(lambda: node.succeeds(has_failed), "the pod names the typo", 180)
        assert node.run(others) == before
        node.run(f"sed -i s/RETENSION/RETENTION/ cluster/kubernetes/nodes.yaml; {APPLY}")
        node.run(f"{KUBECTL} delete pod kv-2; {ROLLED_OUT}")


def test_member_is_moved_to_a_new_volume(node):
    volume = f"{KUBECTL} get pvc data-kv-1 -o jsonpath={{.spec.volumeName}}"
    before = node.run(volume)
    with node.writer():
        for block in blocks("kubernetes.md", "Replace or move a member"):
            node.run(block, 400)
        wait_for_voters(node)
        assert_all_pods_respond(node)
    assert node.run(volume) != before


def test_pod_of_an_application_gets_its_renewed_profile(node):
    [secret] = blocks("kubernetes.md", "Connect an application")
    pod = yaml.safe_load(*blocks("kubernetes.md", "Connect an application", "yaml"))
    pod["spec"]["containers"][0] |= {"image": IMAGE, "command": ["sleep", "infinity"]}
    node.run("kubectl create secret generic raftkv-shop --from-file cluster/apps/shop")
    node.run(f"kubectl apply -f - <<<'{json.dumps(pod)}'; kubectl wait --for condition=Ready pod shop --timeout 120s")
    node.run("kubectl exec shop -- raftkv SET shop/k first")
    node.run(node.printed_steps("--renew"))
    node.run(secret * 2)
    is_renewed = "kubectl exec shop -- sh -c 'cat $RAFTKV_PROFILE/client.pem' | cmp - cluster/apps/shop/client.pem"
    wait_until(lambda: node.succeeds(is_renewed), "the pod has the new certificate", 180)
    assert node.run("kubectl exec shop -- raftkv GET shop/k") == "first\n"
    node.run(f"kubectl delete pod/shop secret/raftkv-shop --now; {secret}")


def test_added_pod_is_forwarded_too(node):
    with node.writer():
        node.run(node.printed_steps("--add kv-3"))
        wait_for_voters(node, 4)
        assert_all_pods_respond(node, 4)
        node.run(node.printed_steps("--remove kv-3"))
        wait_for_voters(node)


def test_cluster_is_recovered_from_a_survivor(node):
    with node.writer() as writer:
        refused = node.attempt("cluster/admin/recover kv-1")
        assert (refused.status, STOP in refused.stderr) == (1, True)
    node.run(f"{STOP}; {KUBECTL} delete pvc data-kv-0; kubectl cordon host1")
    assert "kv-0 has no volume" in node.attempt("cluster/admin/recover kv-0").stderr

    waiting, log = node.start("cluster/admin/recover kv-1", "recover.log"), node.network.admin.directory / "recover.log"
    wait_until(lambda: "unschedulable" in log.read_text() or waiting.poll() is not None, "it says why it waits", 120)
    assert waiting.poll() is None, log.read_text()
    node.run("kubectl uncordon host1")
    assert waiting.wait(180) == 0, log.read_text()
    assert "its log ends with entry" in log.read_text()

    failed = node.attempt("cluster/admin/recover kv-1 '--confirm=\"wrong\\, token'")
    assert (failed.status, "the token is mistyped" in failed.stdout) == (1, True)
    recover(node, "kv-1")
    recover(node, "kv-2 --set-aside")
    assert "from the backup" in node.run("cluster/admin/recover kv-2 --backup=replaced-1")
    assert "kv-recover" not in node.run(f"{KUBECTL} get jobs,pods")
    start_beside(node, "kv-1")
    assert writer.lost() == []


def test_cluster_is_recovered_from_a_backup(node):
    with node.writer() as writer:
        saved = writer.acknowledged()
        name = back_up(node)
    node.run(f"{RAFTKV} SET later lost; cluster/admin/backups {name} >'a copy'; {STOP}")
    node.run(f"{KUBECTL} delete pvc data-kv-1 data-kv-2")
    assert "from the backup" in node.run("cluster/admin/recover kv-0 --backup 'a copy'")
    recover(node, f"kv-0 --backup={name}")
    start_beside(node, "kv-0")
    assert set(writer.lost()).isdisjoint(saved)
    assert "lost" not in node.attempt(f"{RAFTKV} GET later").stdout


def test_both_cas_are_replaced_under_a_writer(node):
    node.run("cp -r cluster/apps/shop old-shop")
    with node.writer():
        back_up(node)
        for step in "trust", "clients", "servers", "drop":
            node.run(f"raftkv setup cluster --replace-cas {step} --timeout 120; {APPLY}")
        node.run("cp cluster/apps/shop/ca.pem old-shop")
        wait_until(lambda: not node.succeeds("raftkv --profile old-shop GET shop/k"), "the old CA is dropped", 180)
        back_up(node)
