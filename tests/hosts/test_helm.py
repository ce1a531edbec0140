"""The manual's steps for Helm, under a real API server and kubelet. Each test leaves a healthy cluster for the next."""

import json
import re
import shutil

import pytest
import yaml

from tests.harness.hosts.hosts import Network
from tests.harness.hosts.images import IMAGE
from tests.harness.hosts.kubernetes import KUBECTL, ROLLED_OUT, Kubernetes
from tests.harness.hosts.manual import blocks
from tests.support.certificates import Authority
from tests.support.helm import HELM, issue, needs_helm
from tests.support.long_tests import long_test
from tests.support.processes import ROOT, wait_until

pytestmark = [long_test, needs_helm]

RAFTKV = f"{KUBECTL} exec kv-0 -- raftkv --timeout 60"
PODS = "kv-0", "kv-1", "kv-2"
ADDRESSES = ",".join(f"{pod}.kv.store.svc.cluster.local:2379" for pod in PODS)
"""This Kubernetes has no kube-proxy for the service kv-client."""
CERTIFICATES = {
    "apiVersion": "apiextensions.k8s.io/v1",
    "kind": "CustomResourceDefinition",
    "metadata": {"name": "certificates.cert-manager.io"},
    "spec": {
        "group": "cert-manager.io",
        "scope": "Namespaced",
        "names": {"kind": "Certificate", "plural": "certificates"},
        "versions": [
            {
                "name": "v1",
                "served": True,
                "storage": True,
                "schema": {"openAPIV3Schema": {"type": "object", "x-kubernetes-preserve-unknown-fields": True}},
            }
        ],
    },
}


class WithHelm(Kubernetes):
    def __init__(self, network, folder):
        super().__init__(network)
        self.authority = Authority(folder)
        shutil.copy(HELM, network.share)
        for name in "deploy", "raftkv/tools/deploy/scripts":
            shutil.copytree(ROOT / name, network.share / name)
        self.run("ln -s /mnt/share/helm /usr/local/bin; ln -s /mnt/share/deploy .")
        self.apply(CERTIFICATES)
        self.run("kubectl wait --for condition=Established crd certificates.cert-manager.io")
        self.values = yaml.safe_load(*blocks("kubernetes.md", "Install", "yaml")) | {"memory": "512Mi", "cpu": "100m"}
        self.values["tls"]["duration"] = "24h"
        self.values["applications"][0]["quota"] = "8MiB"
        self.change_values()

    def apply(self, part):
        self.run(f"kubectl apply -f - <<<'{json.dumps(part)}'")

    def change_values(self, **values):
        self.values |= values
        self.run(f"echo '{json.dumps(self.values)}' >values.yaml")

    def issue_all(self):
        """Do what cert-manager does for new Certificates, and again at each renewal."""
        for each in json.loads(self.run("kubectl get certificates --all-namespaces -o json"))["items"]:
            name, namespace = each["spec"]["secretName"], each["metadata"]["namespace"]
            issue(self.authority, each, self.network.share / name)
            create = f"kubectl create secret generic {name} --from-file /mnt/share/{name} --dry-run=client -o yaml"
            self.run(f"{create} | kubectl -n {namespace} apply -f -")
        (self.network.share / "raftkv-shop/addresses").write_text(ADDRESSES)
        self.run(*blocks("kubernetes.md", "Copy an application's Secret"))

    def wait_until_running(self):
        for pod in PODS:
            self.run(f"{KUBECTL} wait --for create pod/{pod} --timeout 120s")
            self.run(f"{KUBECTL} wait --for jsonpath={{..containerStatuses[0].started}}=true pod/{pod} --timeout 200s")

    def upgrade(self, **values):
        self.change_values(**values)
        self.run(blocks("kubernetes.md", "Roll out a change")[1], 600)

    def resize(self, added_members):
        self.change_values(addedMembers=added_members)
        self.run("helm upgrade kv deploy/helm --namespace store --values values.yaml")

    def wait_for_applications(self):
        self.run(f"{KUBECTL} wait --for condition=complete job --selector app=raftkv-app --timeout 120s")

    def install(self):
        install, found = blocks("kubernetes.md", "Install")
        assert "raftkv init" in self.run(install)
        self.issue_all()
        self.wait_until_running()
        assert "true" not in self.run(f"{KUBECTL} get pods --selector app=raftkv -o jsonpath={{..ready}}")
        self.run(found.replace("raftkv doctor", "raftkv STATUS"), 600)
        self.wait_for_applications()

    def writer(self):
        return super().writer("/mnt/share/raftkv-shop")

    def findings(self):
        report = self.attempt(f"{KUBECTL} exec kv-0 -- raftkv doctor --production --json").stdout
        return {each["name"] for each in json.loads(report)["value"]}


@pytest.fixture(scope="module")
def kubernetes(tmp_path_factory):
    with Network() as network:
        yield WithHelm(network, tmp_path_factory.mktemp("authority"))


@pytest.fixture
def node(kubernetes):
    """It has the manual's release."""
    try:
        if not kubernetes.succeeds(f"{KUBECTL} get statefulset kv"):
            kubernetes.install()
        yield kubernetes
    finally:
        kubernetes.show_pods()


def test_pod_of_an_application_writes_before_and_after_a_renewal(node):
    pod = yaml.safe_load(*blocks("kubernetes.md", "Connect an application", "yaml"))
    [container] = pod["spec"]["containers"]
    container |= {"image": IMAGE, "command": ["sleep", "infinity"]}
    container["env"] += yaml.safe_load(*blocks("kubernetes.md", "Copy an application's Secret", "yaml"))
    container["env"][1]["value"] = ADDRESSES
    node.apply(pod)
    node.run("kubectl wait --for condition=Ready pod shop --timeout 120s; kubectl exec shop -- raftkv SET shop/k first")
    assert "permission denied" in node.attempt("kubectl exec shop -- raftkv GET other").stdout
    containers = f"{KUBECTL} get pods --selector app=raftkv -o jsonpath={{..containerID}}"
    before = node.run(containers)
    with node.writer():
        node.issue_all()
        for name in PODS:
            has_reloaded = f"test $({KUBECTL} logs {name} | grep -c 'uses the new TLS files') -ge 2"
            wait_until(lambda check=has_reloaded: node.succeeds(check), f"{name} has the new certificates", 180)
    assert node.run("kubectl exec shop -- raftkv GET shop/k") == "first\n"
    assert node.run(containers) == before
    assert node.findings().isdisjoint({"certificate", "client_certificate", "refused_files", "no_users"})
    node.run("kubectl delete pod shop --now")


def test_upgrade_replaces_the_pods_under_a_writer_and_lowers_no_quota(node):
    node.run(f"{RAFTKV} QUOTA shop/ 16MiB; ctr -n k8s.io images tag {IMAGE} {IMAGE}.1")
    with node.writer():
        node.upgrade(image=f"{IMAGE}.1", settings={"SLOW_REQUEST": "2"})
        node.wait_for_applications()
    images = node.run(f"{KUBECTL} get pods --selector app=raftkv -o jsonpath={{..spec.containers[0].image}}")
    assert images.split() == [f"{IMAGE}.1"] * 3
    assert node.run(f"{KUBECTL} exec kv-0 -- printenv RAFTKV_SLOW_REQUEST") == "2\n"
    job = node.run(f"{KUBECTL} get jobs --selector app=raftkv-app -o name")
    assert "keeps its larger quota" in node.run(f"{KUBECTL} logs {job}")


def test_founders_cannot_change_but_a_member_can_be_added_and_removed(node):
    options = "kv deploy/helm --namespace store --values values.yaml --set founders=5"
    assert "set addedMembers" in node.attempt(f"helm upgrade {options}").stderr
    as_argo_cd = f"helm template {options} --show-only templates/nodes.yaml | kubectl apply --dry-run=server -f -"
    assert "Forbidden" in node.attempt(as_argo_cd).stderr
    with node.writer():
        node.resize(1)
        [add] = blocks("kubernetes.md", "Change the number of members")
        logs_it = f"{KUBECTL} logs kv-3 | grep -F 'ADD {add.split()[-1]}'"
        wait_until(lambda: node.succeeds(logs_it), "the pod logs the command", 120)
        node.run(f"{add}{ROLLED_OUT}", 500)
        assert len(re.findall("voter|leader", node.run(f"{RAFTKV} MEMBER LIST"))) == 4
        node.run(f"{RAFTKV} MEMBER REMOVE 4")
        node.resize(0)
        node.run(f"{KUBECTL} delete pvc data-kv-3")


def test_loss_of_all_volumes_founds_nothing_and_a_backup_brings_the_cluster_back(node):
    with node.writer() as writer:
        saved = writer.acknowledged()
        node.run(f"{KUBECTL} create job now --from cronjob/kv-backup")
        node.run(f"{KUBECTL} wait --for condition=complete job/now --timeout 200s; {KUBECTL} delete job/now")
    node.run(f"helm uninstall kv --namespace store; {KUBECTL} delete pvc data-kv-0 data-kv-1 data-kv-2")
    node.run(blocks("kubernetes.md", "Install")[0])
    node.wait_until_running()
    assert "raftkv init" in node.attempt("raftkv --profile /mnt/share/raftkv-shop --timeout 15 GET shop/k").stdout

    *first, recover = blocks("kubernetes.md", "Recover")[0].splitlines()
    recover = recover.replace("NAME", node.run("\n".join(first)).split()[-1])
    assert "if you use the folder" in node.run(f"{recover} --confirm={node.run(recover).split()[-1]}")
    node.run("kubectl scale statefulset kv --replicas=3; kubectl wait --for create pod/kv-0 --timeout 120s")
    node.run("kubectl wait --for condition=Ready pod/kv-0 --timeout 200s")
    for id, pod in enumerate(PODS[1:], 2):
        node.run(f"{RAFTKV} MEMBER ADD {id}={pod}.kv.store.svc.cluster.local:2380")
    node.run(f"{ROLLED_OUT}; kubectl config set-context --current --namespace default", 500)
    assert set(writer.lost()).isdisjoint(saved)
    assert "no_users" not in node.findings()
    node.wait_for_applications()
    node.resize(1)  # Helm can still change the number that `kubectl scale` has set
    node.resize(0)
    node.run(f"{KUBECTL} delete pvc data-kv-3 --ignore-not-found")
