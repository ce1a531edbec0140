"""The Helm chart renders the cluster of `raftkv setup`, and refuses unsafe values. tests/hosts installs it."""

import pytest
import yaml

from raftkv.version import __version__
from tests.support.helm import CHART, by_name, helm, needs_helm, rendered
from tests.support.long_tests import slow_test
from tests.support.pods import environment_of
from tests.support.setup_folders import HOSTS, set_up

ISSUER = {"issuer": {"name": "ca"}}
SHOP = {"name": "shop", "quota": "1GiB"}
EVERYTHING = {"tls": ISSUER, "applications": [SHOP], "settings": {"LEASES": "off"}, "addedMembers": 1}


def test_chart_has_the_version_of_the_package():
    chart = yaml.safe_load((CHART / "Chart.yaml").read_text())
    assert chart["version"] == chart["appVersion"] == __version__


@needs_helm
@pytest.mark.parametrize("values", [{}, EVERYTHING], ids=["defaults", "everything"])
def test_chart_passes_helm_lint(values):
    done = helm("lint", "--strict", CHART, **values)
    assert done.returncode == 0, done.stdout + done.stderr


@needs_helm
def test_chart_has_no_secret_and_no_hook_and_never_founds_a_cluster():
    first, second = (helm("template", "kv", CHART, **EVERYTHING).stdout for _ in range(2))
    assert first == second
    parts = by_name(first)
    assert "Secret" not in {kind for kind, _ in parts}
    assert "helm.sh/hook" not in first
    [job] = [part["spec"]["template"]["spec"] for (kind, _), part in parts.items() if kind == "Job"]
    assert job["containers"][0]["command"][:4] == ["raftkv", "app", "add", "shop"]


def comparable(part):
    """The object without what the chart does differently on purpose: its Secrets, and limits that follow the memory."""
    if isinstance(part, list):
        own = {"tls", "server", "peer", "root", "backup"}
        return [comparable(each) for each in part if not (isinstance(each, dict) and is_of_secret(each, own))]
    if not isinstance(part, dict):
        return part
    if "env" in part:
        part = part | {"env": {key: value for key, value in environment_of(part).items() if is_common(key)}}
    own = {"argocd.argoproj.io/sync-options", "helm.sh/resource-policy", "raftkv/founders"}
    kept = {key: comparable(value) for key, value in part.items() if key not in own}
    return {key: value for key, value in kept.items() if value not in ({}, [])}


def is_of_secret(item, names):
    return item.get("name") in names and item.keys() & {"secret", "mountPath"}


def is_common(variable):
    return not any(word in variable for word in ("TLS_", "PROFILE", "ADDRESSES", "MAX_", "HISTORY_"))


@needs_helm
@slow_test
def test_chart_and_manifests_make_the_same_cluster(tmp_path):
    set_up(tmp_path, *HOSTS, "--for", "kubernetes", "--namespace", "staging", "--memory", "4GiB")
    files = "kubernetes/nodes.yaml", "kubernetes/backup.yaml", "admin/recover.yaml"
    expected = by_name("\n---\n".join((tmp_path / name).read_text() for name in files))
    claims = (
        expected["StatefulSet", "kv"]["spec"]["volumeClaimTemplates"][0],
        expected["PersistentVolumeClaim", "kv-backup"],
    )
    storage, for_backups = (each["spec"]["resources"]["requests"]["storage"] for each in claims)
    found = rendered(memory="4096Mi", storage=storage, backup={"storage": for_backups})
    found |= by_name(found.pop(("ConfigMap", "kv-recover"))["data"]["job"])
    assert found.keys() == expected.keys()
    for name, part in expected.items():
        assert comparable(found[name]) == comparable(part), name


@needs_helm
def test_added_member_restarts_no_founder():
    before, after = (rendered(addedMembers=count)["StatefulSet", "kv"]["spec"] for count in (0, 2))
    assert after == before | {"replicas": 5}


@needs_helm
def test_readiness_probe_pauses_where_kubernetes_ignores_the_pause_of_a_rollout():
    def delay(version, **values):
        pod = rendered(version, **values)["StatefulSet", "kv"]["spec"]["template"]["spec"]
        return pod["containers"][0]["readinessProbe"].get("initialDelaySeconds")

    assert [delay("1.33.5-gke.1"), delay("1.34.1-gke.1"), delay("1.34.0", readinessDelaySeconds=40)] == [35, None, 40]


@needs_helm
def test_only_the_members_certificate_could_pass_as_a_members():
    specs = [part["spec"] for (kind, _), part in rendered(**EVERYTHING).items() if kind == "Certificate"]
    logins = {spec["commonName"]: spec.get("dnsNames") for spec in specs if "client auth" in spec["usages"]}
    pods = ["*.kv.staging.svc.cluster.local"]
    assert logins == {"raftkv.member": pods, "root": None, "raftkv.backup": None, "shop": None}


@needs_helm
def test_external_issuer_may_have_any_kind():
    issuer = {"name": "ca", "kind": "StepIssuer", "group": "certmanager.step.sm"}
    assert rendered(tls={"issuer": issuer})["Certificate", "kv-root-tls"]["spec"]["issuerRef"] == issuer


@needs_helm
def test_changed_quota_gives_the_job_another_name():
    first, second = (rendered(applications=[SHOP | {"quota": quota}]).keys() for quota in ("1GiB", "2GiB"))
    assert [kind for kind, _ in first ^ second] == ["Job", "Job"]


@needs_helm
@slow_test
@pytest.mark.parametrize(
    ("values", "cause"),
    [
        *(
            ({"applications": [SHOP | {"name": name}]}, "/applications/0/name")
            for name in ("root", "raftkv.backup", "raftkv.member", "kv-0", "*.kv", "Shop")
        ),
        ({"applications": [SHOP, SHOP]}, "listed twice"),
        ({"applications": [SHOP | {"quota": "1Gi"}]}, "/applications/0/quota"),
        ({"applications": [SHOP | {"namespace": "other"}], "tls": ISSUER}, "use a ClusterIssuer"),
        ({"applications": [SHOP], "tls": ISSUER | {"secrets": {"root": "raftkv-shop"}}}, "share the Secret"),
        ({"tls": {"secrets": {"root": "kv-peer-tls"}}}, "a Secret of their own"),
        ({"tls": {"issuer": {"name": "ca", "kind": "clusterissuer"}}}, "Issuer or ClusterIssuer"),
        ({"founders": 2}, "/founders"),
        ({"addedMembers": 3}, "/addedMembers"),
        ({"replicas": 5}, "replicas"),
        ({"image": ""}, "set image"),
        ({"memory": "4GiB"}, "/memory"),
        ({"settings": {"FOUNDING": "auto"}}, "the chart decides"),
        ({"settings": {"PEER_SCHEME": "http"}}, "the chart decides"),
        ({"settings": {"PEER_TLS_NAME": "shop"}}, "the chart decides"),
        ({"settings": {"RAFTKV_LEASES": "off"}}, "without RAFTKV_"),
        ({"settings": {"LEASE": "off"}}, "did you mean LEASES"),
        ({"settings": {"LEASES": False}}, "/settings/LEASES"),
    ],
)
def test_wrong_values_are_refused(values, cause):
    done = helm("template", "kv", CHART, **values)
    assert (done.returncode, cause in done.stderr) == (1, True), done.stderr
