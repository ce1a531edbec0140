"""The Helm chart renders the cluster of `raftkv setup`, and refuses unsafe values. tests/hosts installs it."""

import shutil

import pytest
import yaml

from raftkv.tools.deploy.setup import main
from raftkv.version import __version__
from tests.harness.hosts.manual import blocks
from tests.support.helm import CHART, by_name, helm, needs_helm, rendered
from tests.support.long_tests import slow_test
from tests.support.pods import environment_of
from tests.support.programs import run_main
from tests.support.setup_folders import HOSTS, set_up

ISSUER = {"issuer": {"name": "ca"}}
SHOP = {"name": "shop", "quota": "1GiB"}
EVERYTHING = {"tls": ISSUER, "applications": [SHOP], "settings": {"LEASES": "off"}, "addedMembers": 1}
PLACEMENT = {
    "imagePullSecrets": [{"name": "registry"}],
    "nodeSelector": {"pool": "databases"},
    "tolerations": [{"key": "databases", "operator": "Exists"}],
    "priorityClassName": "high",
}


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
@slow_test
@pytest.mark.parametrize("image", ["raftkv:2.0.0", "raftkv:10.1.0", "registry:1/raftkv", "our-raftkv:1.0.0"])
def test_all_networks_are_trusted(image, tmp_path):
    set_up(tmp_path, *HOSTS, "--for", "kubernetes", "--namespace", "staging", "--image", image)
    for parts in rendered(image=image), by_name((tmp_path / "kubernetes/nodes.yaml").read_text()):
        [node] = parts["StatefulSet", "kv"]["spec"]["template"]["spec"]["containers"]
        assert environment_of(node).get("RAFTKV_TRUSTED_NETWORKS") == "*"
        assert environment_of(node)["RAFTKV_CLIENT_CERTS"] == "required"


@needs_helm
@pytest.mark.parametrize(
    "image", ["raftkv:1.10.0", "registry:5000/raftkv:v1.10.0-slim", f"raftkv:0.1.0@sha256:{'a' * 64}"]
)
def test_image_of_a_release_before_2_0_0_is_refused(image, tmp_path):
    refused = helm("template", "kv", CHART, image=image)
    assert refused.returncode == 1
    assert "name an image of raftkv 2.0.0 or later" in refused.stderr
    done = run_main(main, tmp_path / "cluster", *HOSTS, "--for", "kubernetes", "--image", image)
    assert done.status == 2
    assert b"give --image with raftkv 2.0.0 or later" in done.errors
    assert not (tmp_path / "cluster").exists()


@needs_helm
def test_trusted_networks_can_be_narrowed():
    pods = rendered(settings={"TRUSTED_NETWORKS": "private"})["StatefulSet", "kv"]["spec"]["template"]["spec"]
    assert environment_of(pods["containers"][0])["RAFTKV_TRUSTED_NETWORKS"] == "private"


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
def test_issuer_of_the_manual_signs_only_in_the_clusters_namespace():
    recipe = by_name(*blocks("kubernetes.md", "Create the issuer", "yaml"))
    assert {kind for kind, _ in recipe} == {"Namespace", "Issuer", "Certificate"}
    assert {part["metadata"].get("namespace", name) for (_, name), part in recipe.items()} == {"store"}
    values = yaml.safe_load(*blocks("kubernetes.md", "Install", "yaml"))
    issuers = [part["spec"]["issuerRef"] for (kind, _), part in rendered(**values).items() if kind == "Certificate"]
    assert len(issuers) == 5
    assert all((each["kind"], each["name"]) in recipe for each in issuers)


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


def pods(**values):
    """The label `app` -> the template of those pods."""
    parts = rendered(applications=[SHOP], **values)
    parts |= by_name(parts["ConfigMap", "kv-recover"]["data"]["job"])
    specs = [part["spec"] for (kind, _), part in parts.items() if kind in ("StatefulSet", "Job", "CronJob")]
    templates = [spec["jobTemplate"]["spec"]["template"] if "schedule" in spec else spec["template"] for spec in specs]
    found = {each["metadata"]["labels"]["app"]: each for each in templates}
    assert found.keys() == {"raftkv", "raftkv-backup", "raftkv-app", "raftkv-recover"}
    return found


@needs_helm
def test_every_pod_gets_the_placement_labels_and_annotations():
    annotations = {"note": "two\nlines: <yes>"}
    for app, pod in pods(**PLACEMENT, podLabels={"team": "1"}, podAnnotations=annotations).items():
        assert pod["metadata"] == {"labels": {"app": app, "team": "1"}, "annotations": annotations}
        assert {key: pod["spec"][key] for key in PLACEMENT} == PLACEMENT


@needs_helm
def test_every_pod_has_a_memory_limit_and_can_get_a_cpu_limit():
    cpu = {"resources": {"limits": {"cpu": 2}}}
    found = {app: pod["spec"]["containers"][0]["resources"] for app, pod in pods(**cpu, backup=cpu, appAdd=cpu).items()}
    memory = {"raftkv": "4Gi", "raftkv-recover": "8192Mi", "raftkv-backup": "256Mi", "raftkv-app": "128Mi"}
    for app, resources in found.items():
        assert resources["limits"] == {"cpu": 2, "memory": memory[app]}
        assert resources["requests"].keys() == {"cpu", "memory"}


@needs_helm
def test_values_can_give_every_pod_a_cpu_limit():
    limited = {"resources": {"limits": {"cpu": 1}}}
    values = limited | {"backup": limited, "appAdd": limited}
    for app, pod in pods(**values).items():
        assert "cpu" in pod["spec"]["containers"][0]["resources"]["limits"], app


@needs_helm
@pytest.mark.parametrize(
    ("given", "cpu_request", "memory_request", "memory_limit"),
    [
        ({"limits": {"memory": "1Gi"}}, "500m", "1Gi", "1Gi"),
        ({"requests": {"memory": "1Gi"}}, "500m", "1Gi", "4Gi"),
        ({"requests": {"memory": "8Gi"}}, "500m", "8Gi", "8Gi"),
        ({"limits": {"cpu": "250m"}}, "250m", "4Gi", "4Gi"),
        ({"limits": {"cpu": 0.25}}, 0.25, "4Gi", "4Gi"),
        ({"limits": {"cpu": 1}}, "500m", "4Gi", "4Gi"),
    ],
)
def test_default_never_puts_a_request_above_its_limit(given, cpu_request, memory_request, memory_limit):
    [node] = pods(resources=given)["raftkv"]["spec"]["containers"]
    assert node["resources"]["requests"] == {"cpu": cpu_request, "memory": memory_request}
    assert node["resources"]["limits"] == given.get("limits", {}) | {"memory": memory_limit}


@needs_helm
def test_changed_pod_label_gives_the_job_another_name():
    first, second = (rendered(applications=[SHOP], podLabels={"team": team}).keys() for team in "ab")
    assert [kind for kind, _ in first ^ second] == ["Job", "Job"]


@needs_helm
def test_parent_chart_switches_the_chart_and_adds_its_pull_secrets(tmp_path):
    dependency = {"name": "raftkv", "version": __version__, "condition": "raftkv.enabled"}
    parent = {"apiVersion": "v2", "name": "shop", "version": "1.0.0", "dependencies": [dependency]}
    (tmp_path / "Chart.yaml").write_text(yaml.safe_dump(parent))
    shutil.copytree(CHART, tmp_path / "charts/raftkv")

    def objects(**own):
        done = helm("template", "shop", tmp_path, raftkv=own, **{"global": {"imagePullSecrets": ["a", {"name": "b"}]}})
        assert done.returncode == 0, done.stderr
        return by_name(done.stdout)

    assert objects(enabled=False) == {}
    members = objects(enabled=True, image="raftkv", imagePullSecrets=[{"name": "a"}, "c"])["StatefulSet", "kv"]
    assert members["spec"]["template"]["spec"]["imagePullSecrets"] == [{"name": name} for name in "abc"]


@needs_helm
@pytest.mark.parametrize(
    ("given", "names"),
    [("a", ""), ({"enabled": False}, ""), ([{"name": "a", "password": "secret"}, {"registry": "b"}, "", None], "a")],
    ids=["text", "map", "other fields"],
)
def test_global_pull_secrets_may_have_the_form_of_another_chart(given, names):
    members = rendered(imagePullSecrets=["z"], **{"global": {"imagePullSecrets": given}})["StatefulSet", "kv"]
    assert members["spec"]["template"]["spec"]["imagePullSecrets"] == [{"name": name} for name in names + "z"]


@needs_helm
def test_values_that_an_upgrade_reuses_need_none_of_the_later_ones():
    later = [*PLACEMENT, "podLabels", "podAnnotations", "resources", "networkPolicy", "monitoring", "appAdd"]
    without = {**dict.fromkeys(later), "tls": ISSUER | {"privateKey": None}, "backup": {"resources": None}}
    assert rendered(**EVERYTHING | without) == rendered(**EVERYTHING)


@needs_helm
@pytest.mark.parametrize(
    ("given", "algorithm", "size"),
    [({}, "ECDSA", 256), ({"algorithm": "RSA"}, "RSA", 2048), ({"algorithm": "RSA", "size": 4096}, "RSA", 4096)],
)
def test_key_of_the_certificates_can_be_chosen(given, algorithm, size):
    spec = rendered(tls=ISSUER | {"privateKey": given})["Certificate", "kv-root-tls"]["spec"]
    assert spec["privateKey"] == {"algorithm": algorithm, "size": size, "rotationPolicy": "Always"}


@needs_helm
def test_network_policy_can_be_switched_off_or_narrowed_without_locking_out_the_jobs():
    def sources(**policy):
        rules = rendered(networkPolicy=policy)["NetworkPolicy", "kv"]["spec"]["ingress"]
        return {port["port"]: rule.get("from") for rule in rules for port in rule.get("ports", ())}

    shop = {"namespaceSelector": {"matchLabels": {"team": "shop"}}}
    jobs = [{"podSelector": {"matchLabels": {"app": app}}} for app in ("raftkv-backup", "raftkv-app")]
    assert sources(clientsFrom=[shop]) == {"grpc": [*jobs, shop], "monitoring": None}
    assert sources(monitoringFrom=[shop]) == {"grpc": None, "monitoring": [shop]}
    assert rendered().keys() ^ rendered(networkPolicy={"enabled": False}).keys() == {("NetworkPolicy", "kv")}


@needs_helm
def test_pod_monitor_names_its_targets_as_the_service_monitor_does():
    monitoring = {"podMonitorEnabled": True, "podMonitorAdditionalLabels": {"release": "prometheus"}}
    monitor = rendered(monitoring=monitoring)["PodMonitor", "kv"]
    expected = yaml.safe_load((CHART.parent / "monitoring/servicemonitor.yaml").read_text())["spec"]
    assert monitor["spec"] == {"selector": expected["selector"], "podMetricsEndpoints": expected["endpoints"]}
    assert monitor["metadata"]["labels"]["release"] == "prometheus"


@needs_helm
@pytest.mark.parametrize(
    ("values", "warned"),
    [
        ({"memory": "256Mi", "storage": "1Gi"}, []),
        ({"memory": "1.5G", "storage": "1T"}, []),
        ({"memory": "256M", "storage": "1G"}, ["256M", "1G"]),
        ({"resources": {"limits": {"memory": "128Mi"}}}, ["128Mi"]),
        ({"tls": ISSUER}, []),
        ({"tls": {"issuer": {"name": "ca", "kind": "ClusterIssuer"}}}, ["namespace"]),
    ],
)
def test_notes_warn_of_too_little_memory_or_storage_and_of_a_cluster_issuer(tmp_path, values, warned):
    chart = shutil.copytree(CHART, tmp_path / "chart")
    # `helm template` does not print the notes.
    (chart / "templates/notes.yaml").write_text('text: {{ include "raftkv/templates/NOTES.txt" . | quote }}')
    notes = yaml.safe_load(helm("template", "kv", chart, "--show-only", "templates/notes.yaml", **values).stdout)
    assert [line.split()[2] for line in notes["text"].splitlines() if line.startswith("WARNING")] == warned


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
        ({"tls": ISSUER | {"privateKey": {"algorithm": "RSA", "size": 256}}}, "one of 2048"),
        ({"podLabels": {"app": "shop"}}, "selectors use this label"),
        ({"podLabels": {"job-name": "shop"}}, "selectors use this label"),
        ({"networkPolicy": {"clientsFrom": [{"namespace": "shop"}]}}, "namespace"),
        ({"networkPolicy": {"clientsFrom": [{"namespaceSelector": {"team": "shop"}}]}}, "matchLabels"),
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
