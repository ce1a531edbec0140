"""install.sh installs the files of `raftkv setup`, and systemd, Compose and Kubernetes accept them."""

import json
import shutil
import subprocess

import pytest
import yaml

from benchmarks import programs
from benchmarks.kubernetes.servers import APISERVER, ControlPlane
from raftkv.testing import RaftCluster
from raftkv.tools.deploy.folder import read_description
from tests.support.long_tests import slow_test
from tests.support.secured_cluster import unit_environment, variables_in
from tests.support.setup_folders import HOSTS, FakeMachine, contents, set_up, write_script

pytestmark = slow_test

COMPOSE = shutil.which("docker-compose", path=programs.INSTALLED / "compose/bin") or shutil.which("docker-compose")
KUBERNETES = programs.INSTALLED / "kubernetes/bin"


@pytest.fixture
def folder(tmp_path):
    return tmp_path / "Ann's $cluster"


@pytest.fixture
def machine(tmp_path):
    return FakeMachine(tmp_path / "machine")


def output_of(*command):
    done = subprocess.run(command, capture_output=True, text=True, timeout=120, check=False)
    assert (done.returncode, done.stderr) == (0, "")
    return done.stdout


def test_script_installs_what_the_units_name_and_says_when_a_restart_is_needed(folder, machine):
    set_up(folder, *HOSTS)
    installed = machine.root / "etc/raftkv"
    assert machine.install(folder / "kv-0").stdout == f"kv-0 is copied to {installed}\n"
    assert {key.stat().st_mode & 0o777 for key in installed.rglob("*.key")} == {0o600}
    assert unit_environment(machine.root, "raftkv-backup.service") == {"RAFTKV_PROFILE": str(installed / "backup")}
    assert output_of(machine.root / "usr/local/sbin/raftkv-machine", "--help").startswith("usage: raftkv-machine")

    set_up(folder, "--renew")
    assert "restart" not in machine.install(folder / "kv-0").stdout.replace(str(installed), "")
    assert contents(installed, "*.pem") == contents(folder / "kv-0", "*.pem")
    set_up(folder, "--memory", "1GiB")
    assert "one machine at a time: raftkv-machine restart" in machine.install(folder / "kv-0").stdout


def test_script_replaces_no_file_unless_it_can_write_all(folder, machine):
    set_up(folder, "kv-0")
    machine.install(folder / "kv-0")
    before = contents(machine.root)
    set_up(folder, "--renew")
    (machine.root / "etc/raftkv/node.env.new").mkdir()
    assert "cannot write" in machine.install(folder / "kv-0").stderr
    assert contents(machine.root) == before


def test_script_refuses_another_member_another_cluster_and_half_a_folder(folder, machine, tmp_path):
    set_up(folder, *HOSTS)
    set_up(tmp_path / "other", "kv-0")
    machine.install(folder / "kv-0")
    before = contents(machine.root)
    (folder / "kv-0/peer.pem").unlink()
    wrong = {folder / "kv-1": "another member", tmp_path / "other/kv-0": "or cluster", folder / "kv-0": "is missing"}
    for source, problem in wrong.items():
        done = machine.install(source)
        assert (done.returncode, done.stderr.count("\n"), contents(machine.root)) == (1, 1, before)
        assert problem in done.stderr


def test_script_lets_the_members_ca_be_replaced(folder, machine, tmp_path):
    for each in folder, tmp_path / "new":
        set_up(each, "kv-0")
    old, new = ((each / "admin/peer-ca.pem").read_bytes() for each in (folder, tmp_path / "new"))
    for trusted in old, (old + new).replace(b"\n", b"\r\n"), new:
        (folder / "kv-0/peer-ca.pem").write_bytes(trusted)
        assert machine.install(folder / "kv-0").returncode == 0
        assert (machine.root / "etc/raftkv/peer-ca.pem").read_bytes() == trusted


def test_script_points_out_settings_that_the_node_would_not_read(folder, machine):
    set_up(folder, "kv-0")
    path = folder / "kv-0/node.env"
    text = f"{path.read_text()}LEASES = off\n# PATIENCE = 0\nRAFTKV_LEADER_PRIORITY=1\n"
    path.write_text(text, "utf-16")
    assert "save it as UTF-8" in machine.install(path.parent).stderr
    assert not (machine.root / "etc").exists()
    path.write_text(text, "utf-8-sig", newline="\r\n")
    done = machine.install(path.parent)
    assert (done.returncode, done.stderr.count("no effect")) == (0, 1)
    assert "write RAFTKV_LEASES=" in done.stderr


@pytest.mark.parametrize("line", ["export RAFTKV_TLS_CRL=/a", "RAFTKV_LEASES: off", "\ufeffRAFTKV_LEASES=off"])
def test_script_refuses_a_line_that_systemd_would_drop(line, folder, machine):
    set_up(folder, "kv-0")
    path = folder / "kv-0/node.env"
    lines = [*path.read_text().splitlines(), "# export RAFTKV_LEASES=off", " RAFTKV_LEASES = on", line]
    path.write_text("\n".join(lines), "utf-8")
    assert f"systemd would ignore line {len(lines)} of" in machine.install(path.parent).stderr
    assert not machine.root.exists()


@pytest.mark.skipif(not shutil.which("systemd-analyze"), reason="systemd is not installed: scripts/install_clients.sh")
def test_systemd_accepts_the_units(folder, machine):
    set_up(folder, "kv-0")
    machine.install(folder / "kv-0")
    units = [*machine.root.glob("etc/systemd/system/*")]
    for name in "raftkv", "raftkv-node":  # it checks that the programs exist
        write_script(machine.root / "opt/raftkv/bin" / name, "")
    for unit in units:
        unit.write_text(unit.read_text().replace("=/opt/", f"={machine.root}/opt/"))
    assert (len(units), output_of("systemd-analyze", "verify", "--recursive-errors=no", *units)) == (3, "")


@pytest.mark.skipif(not COMPOSE, reason="docker-compose is not installed: scripts/install_clients.sh")
def test_compose_accepts_the_file_and_reads_names_as_text(folder, machine):
    set_up(folder, "no", "fd00::1", "kv.example.com:7000", "--for", "compose", "--image", "1e3")
    for member in read_description(folder / "admin").members:
        assert machine.install(folder / member.name).returncode == 0
        installed = machine.root / "etc/raftkv" / member.name
        project = json.loads(output_of(COMPOSE, "-f", installed / "compose.yaml", "config", "--format", "json"))
        for name, mounted in ("node", ""), ("backup", "/backup"):
            service = project["services"][name]
            assert (service["image"], service["environment"]) == ("1e3", variables_in(installed / f"{name}.env"))
            assert service["logging"]["options"].keys() == {"max-size", "max-file"}
            sources = {volume["target"]: volume["source"] for volume in service["volumes"]}
            assert sources[f"/etc/raftkv{mounted}"] == f"{installed}{mounted}"
            assert sources["/data"] in project["volumes"]


@pytest.mark.skipif(not (KUBERNETES / APISERVER).exists(), reason=programs.INSTALL)
def test_kubernetes_accepts_the_manifests_and_their_later_changes(folder, tmp_path):
    def apply(text):
        """The server parses the YAML itself."""
        for document in text.split("\n---\n"):
            part = yaml.safe_load(document)
            group = f"{'apis' if '/' in part['apiVersion'] else 'api'}/{part['apiVersion']}"
            kinds = part["kind"].lower().replace("policy", "policie") + "s"
            path = f"/{group}/namespaces/y/{kinds}/{part['metadata']['name']}?fieldManager=test&fieldValidation=Strict"
            api.call("PATCH", path, document.encode(), content_type="application/apply-patch+yaml")

    with RaftCluster(1) as store, ControlPlane(KUBERNETES, tmp_path, store.addresses) as servers:
        servers.start_apiserver()
        api, restricted = servers.api, {"pod-security.kubernetes.io/enforce": "restricted"}
        api.post("/api/v1/namespaces", {"metadata": {"name": "y", "labels": restricted}})
        api.post("/api/v1/namespaces/y/serviceaccounts", {"metadata": {"name": "default"}})
        for change in [], ["--renew"], ["--add", "kv-3", "--memory", "16GiB", "--image", "example.com/raftkv:2"]:
            set_up(folder, *HOSTS, "--for", "kubernetes", "--namespace", "y", *change)
            for manifest in folder.glob("kubernetes/*.yaml"):
                apply(manifest.read_text())
        job = (folder / "admin/recover.yaml").read_text().replace("# - ", "- ").replace("THE_POD", "kv-1")
        apply(job.replace("THE_OPTIONS", "--backup=/backups/b,--confirm=1"))

        pods = api.get("/apis/apps/v1/namespaces/y/statefulsets/kv")["spec"]
        assert (pods["replicas"], pods["podManagementPolicy"]) == (4, "Parallel")
        assert api.get("/api/v1/namespaces/y/services/kv")["spec"]["publishNotReadyAddresses"]
        pod = pods["template"]["spec"]
        pod["volumes"].append({"name": "data", "persistentVolumeClaim": {"claimName": "data-kv-0"}})
        api.post("/api/v1/namespaces/y/pods", {"metadata": {"name": "kv-0"}, "spec": pod})
