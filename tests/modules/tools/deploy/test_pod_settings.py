"""`raftkv setup` passes common.env to the pods, keeps the edits of their manifests, and prints a safe rollout."""

import shutil
from dataclasses import replace
from pathlib import Path

import pytest
import yaml

from raftkv.tools.deploy.folder import read_description, write_description
from tests.modules.tools.deploy.make_sample import CLUSTER_ID, SAMPLES
from tests.modules.tools.deploy.test_released_folders import unpack
from tests.modules.tools.deploy.test_texts import edit
from tests.support.long_tests import merge_test, slow_test
from tests.support.pods import DEPLOY, pod_in
from tests.support.setup_folders import HOSTS, contents, set_up

pytestmark = [pytest.mark.usefixtures("without_machines"), slow_test]

DIR = Path("kubernetes")
NODES = DIR / "kubernetes/nodes.yaml"
JOB = DIR / "admin/recover.yaml"
END_OF_VARIABLES = "        ports:\n"


@pytest.fixture
def founded(without_machines):
    set_up(DIR, *HOSTS, "--for", "kubernetes", "--namespace", "store")
    write_description(DIR / "admin", replace(read_description(DIR / "admin"), cluster_id=CLUSTER_ID))


def set_common(*lines):
    (DIR / "common.env").write_text("\n".join(lines), "utf-8")
    return set_up(DIR)


def variables(path=NODES):
    [container] = pod_in(path.read_text())["containers"]
    found = {each["name"]: each.get("value") for each in container["env"]}
    assert len(found) == len(container["env"]), "a name occurs twice"
    return found


def parts(path, kind):
    return [each for each in yaml.safe_load_all(path.read_text()) if each["kind"] == kind]


@merge_test
def test_settings_reach_the_pods_and_the_job_until_they_are_deleted(founded):
    before, generated = contents(DIR, "*.yaml*"), variables()
    said = set_common("export RAFTKV_LEASES = off", 'RAFTKV_MAX_STATE_BYTES="1 GiB"')
    assert "apply the folder: RAFTKV_LEASES=off, RAFTKV_MAX_STATE_BYTES=1 GiB\n" in said
    assert "restarts them" in said
    assert "Warning" not in said
    assert variables() == variables(JOB) == generated | {"RAFTKV_LEASES": "off", "RAFTKV_MAX_STATE_BYTES": "1 GiB"}
    set_common()
    assert contents(DIR, "*.yaml*") == before


def test_values_stay_text_and_their_order_restarts_no_pod(founded):
    lines = "note=" + "é: $(HOME) # 'x'" * 20, "RAFTKV_LEASES=off"
    assert "RAFTKV_LEASES=off" in set_common(*lines)
    assert variables()["note"] == "é: $$(HOME) # 'x'" * 20
    said = set_common(*reversed(lines))
    assert "restarts them" not in said
    assert "Warning" not in said


@pytest.mark.parametrize(
    ("line", "advice"),
    [
        ("RAFTKV_LEASE_DURATON=1", "do you mean RAFTKV_LEASE_DURATION"),
        ("RAFTKV_LEASES=of", "on or off"),
        ("LEASES=off", "write RAFTKV_LEASES"),
        ("RAFTKV_LOG_LEVEL=loud", "one of debug"),
        ("RAFTKV_DATA_DIR=/data/other", "ports and volumes"),
        ("RAFTKV_MONITORING_LISTEN=:9100", "ports and volumes"),
        ("RAFTKV_TLS_CRL=/mine.pem", "ports and volumes"),
        ("RAFTKV_FOUNDING=auto", "second cluster"),
        ("RAFTKV_TRANSPORT=grpcio", "use the transport builtin"),
        ("PATH=/usr/bin", "hide the programs"),
    ],
)
def test_wrong_line_is_named_and_the_pods_keep_their_settings(line, advice, founded):
    set_common("RAFTKV_LEASES=off", "RAFTKV_MAX_STATE_BYTES=1GiB", "y=$(a)")
    before = contents(DIR, "*.yaml")
    assert advice in set_common(line)
    assert contents(DIR, "*.yaml") == before
    assert advice in set_up(DIR, "--renew")
    assert NODES.read_bytes() == before["kubernetes/nodes.yaml"]


def test_settings_that_override_the_memory_or_a_config_map_get_a_warning(founded):
    edit(NODES, " env:\n", " envFrom: [{ configMapRef: { name: mine } }]\n        env:\n")
    said = set_common("RAFTKV_MAX_STATE_BYTES=30GiB")
    assert "raise --memory" in said
    assert "override your envFrom" in said


def test_settings_are_checked_together_with_those_of_the_manifest(founded):
    assert "more than half of ELECTION_TIMEOUT" in set_common("RAFTKV_HEARTBEAT_INTERVAL=2")
    edit(NODES, " env:\n", " env:\n        - { name: RAFTKV_ELECTION_TIMEOUT, value: 10s }\n")
    assert "Warning" not in set_up(DIR)


@pytest.mark.parametrize("is_edited_first", [True, False])
def test_edited_variables_win_and_hold_no_other_setting_back(is_edited_first, founded):
    own = {"RAFTKV_HISTORY_RETENTION": "1h", "RAFTKV_LOG_LEVEL": "debug", "TZ": "UTC"}
    expected = variables() | own
    if is_edited_first:
        edit(NODES, END_OF_VARIABLES, f"        - name: RAFTKV_LOG_LEVEL\n          value: debug\n{END_OF_VARIABLES}")
    else:
        set_common("RAFTKV_LEASES=on", "RAFTKV_LOG_LEVEL=info")
        edit(NODES, "value: info", "value: debug")
    edit(NODES, "10min", "1h")
    edit(NODES, " env:\n", " env:\n        - { name: TZ, value: UTC }\n")
    for level in "warning", "error":
        said = set_common("RAFTKV_HISTORY_RETENTION=2h", f"RAFTKV_LOG_LEVEL={level}", "TZ=CET", "RAFTKV_LEASES=off")
        assert variables() == expected | {"RAFTKV_LEASES": "off"}
    assert "apply the folder: RAFTKV_LEASES=off\n" in said
    assert [key for key in own if f"{NODES} override {key}" not in said] == []
    set_common("RAFTKV_REPAIR=off", "RAFTKV_WEB_PAGE=off")
    assert variables() == expected | {"RAFTKV_REPAIR": "off", "RAFTKV_WEB_PAGE": "off"}
    set_common()
    assert variables() == expected


def test_setting_takes_effect_once_the_operators_own_is_deleted(founded):
    edit(NODES, " env:\n", own := " env:\n        - { name: RAFTKV_LEASES, value: 'on' }\n")
    set_common("RAFTKV_LEASES=off")
    edit(NODES, own, " env:\n")
    set_up(DIR)
    assert variables()["RAFTKV_LEASES"] == "off"


def test_interrupted_command_does_not_turn_a_setting_into_an_edit(founded):
    edit(NODES, "10min", "1h")
    record = (DIR / "admin/written.json").read_bytes()
    set_common("RAFTKV_LEASES=off")
    (DIR / "admin/written.json").write_bytes(record)
    set_up(DIR)
    set_common()
    assert "RAFTKV_LEASES" not in variables()


@pytest.mark.parametrize("indent", [2, 4])
def test_manifest_that_a_formatter_has_indented_keeps_its_edits(indent):
    class Formatter(yaml.SafeDumper):
        def increase_indent(self, flow=False, indentless=False):
            return super().increase_indent(flow, False)

    unpack(SAMPLES / "folders-1.6.0.tar.xz", "kubernetes")
    edit(NODES, "      accessModes:\n", "      storageClassName: ssd\n      accessModes:\n")
    plain = shutil.copytree(DIR, Path("plain"))
    for value in "off", "on":
        documents = yaml.safe_load_all(NODES.read_text())
        NODES.write_text(yaml.dump_all(documents, Dumper=Formatter, sort_keys=False, indent=indent))
        for folder in plain, DIR:
            (folder / "common.env").write_text(f"RAFTKV_LEASES={value}")
            assert "Your changes are kept" in set_up(folder, "--image", f"leases-{value}")
        assert NODES.read_text() == (plain / "kubernetes/nodes.yaml").read_text()


@pytest.mark.parametrize("text", ["", "a: [", "- 1", "kind: StatefulSet\nmetadata: {name: kv}\nspec: {template: 1}\n"])
def test_damaged_manifest_is_kept(text, founded):
    NODES.write_text(text)
    assert f"your edits of {NODES}" in set_common("RAFTKV_LEASES=off")
    assert NODES.read_text().strip() == text.strip()


@pytest.mark.parametrize("release", ["1.3.0", "1.6.0"])
def test_own_affinity_in_a_released_folder_holds_no_other_change_back(release):
    unpack(SAMPLES / f"folders-{release}.tar.xz", "kubernetes")
    edit(NODES, "      containers:\n", "      affinity:\n        nodeAffinity: {}\n      containers:\n")
    edit(NODES, "      accessModes:\n", "      storageClassName: ssd\n      accessModes:\n")
    [before] = parts(NODES, "StatefulSet")
    assert "compare nodes.yaml.new" in set_common("RAFTKV_LEASES=off")
    [after] = parts(NODES, "StatefulSet")
    assert variables()["RAFTKV_LEASES"] == "off"
    for each in before, after:
        del each["spec"]["template"]["spec"]["containers"][0]["env"]
    assert after["spec"] == before["spec"] | {"minReadySeconds": 35}


@pytest.mark.parametrize(
    ("options", "pods"),
    [("--renew", HOSTS), ("--image new", HOSTS), ("--add kv-3", HOSTS), ("--add kv-3; --remove kv-3", HOSTS)],
)
def test_printed_rollout_checks_the_pods_that_have_to_be_ready(options, pods, founded):
    for each in options.split(";"):
        said = set_up(DIR, *each.split())
    check = f"  kubectl -n store wait --timeout 0 --for condition=Ready pod {' '.join(pods)}"
    commands = [line for line in said.splitlines() if line.startswith("  kubectl")]
    assert commands == [f"{check} && kubectl apply -f kubernetes/kubernetes"]
    assert "skip `kubectl wait`" in said


def test_new_cluster_is_applied_without_a_check():
    assert "\n  kubectl apply -f " in set_up(DIR, *HOSTS, "--for", "kubernetes")


def test_manifests_have_the_hints_for_istio_and_argo_cd(founded):
    ports = [port for service in parts(NODES, "Service") for port in service["spec"]["ports"]]
    protocols = {(port["name"], port.get("appProtocol")) for port in ports}
    assert protocols == {("grpc", "tls"), ("members", "tls"), ("monitoring", None)}
    [claim] = parts(NODES.with_name("backup.yaml"), "PersistentVolumeClaim")
    assert claim["metadata"]["annotations"] == {"argocd.argoproj.io/ignore-healthcheck": "true"}


def test_service_monitor_finds_each_pod_once_under_a_job_that_the_alerts_match(founded):
    [monitor] = parts(DEPLOY / "monitoring/servicemonitor.yaml", "ServiceMonitor")
    [endpoint] = monitor["spec"]["endpoints"]
    for path in NODES, DEPLOY / "kubernetes.yaml":
        [service] = [s for s in parts(path, "Service") for p in s["spec"]["ports"] if p["name"] == endpoint["port"]]
        assert service["metadata"]["labels"] == monitor["spec"]["selector"]["matchLabels"]
    [job] = [each["replacement"] for each in endpoint["relabelings"] if each["targetLabel"] == "job"]
    assert job.startswith("raftkv")
