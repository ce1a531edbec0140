"""The files in deploy/ match the program: their settings and arguments exist, and each node finds its member id."""

import os
import re
import shlex
import subprocess
import tomllib

import pytest
import yaml

from raftkv.common.protocol.addresses import parse_members
from raftkv.common.system.units import parse_bytes
from raftkv.server.config import load_config
from raftkv.server.config.memory import memory_needed
from raftkv.server.node.ports import plan_ports
from raftkv.server.peers.bootstrap.auto_id import find_id
from raftkv.tools.daemon.arguments import AUTO, parse_arguments
from tests.support.pods import DEPLOY, IMAGE, environment_of, pod_in
from tests.support.processes import ROOT


def check_nodes(environment, host_names):
    """Check that nodes with this environment on these machines are the members 1, 2 and so on."""
    arguments = parse_arguments("raftkv-node", [], environment)
    assert arguments.id == AUTO
    members = parse_members(arguments.addresses)
    assert [find_id(name, arguments.addresses, members) for name in host_names] == [*members]
    config = load_config(None, environment)
    assert {address.rpartition(":")[2] for address in members.values()} == {config.listen.removeprefix(":")}
    return ports_of(config)


def ports_of(config):
    """Audience -> its port's number."""
    return {port.audience: int(place.address.rpartition(":")[2]) for place, port in plan_ports(config, "h:50051")}


@pytest.fixture(autouse=True)
def _no_settings_file(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)


def test_image_starts_a_node_and_asks_for_its_health():
    text = (DEPLOY / "Dockerfile").read_text()
    environment = IMAGE | {"RAFTKV_MEMBERS": "kv1:50051"}
    commands = [yaml.safe_load(words) for words in re.findall(r"^(?:HEALTHCHECK .*CMD|ENTRYPOINT) (.*)$", text, re.M)]
    assert [words[0] for words in commands] == ["raftkv-node", "raftkv-node"]
    assert [parse_arguments("", words[1:], environment).health for words in commands] == [True, False]
    assert f"EXPOSE {load_config(None, environment).listen.removeprefix(':')}\n" in text


def test_image_gets_every_file_that_the_package_needs():
    names = re.findall(r"^!(.*)$", (ROOT / ".dockerignore").read_text(), re.M)
    needed = [
        "README.md",
        "deploy",
        *tomllib.loads((ROOT / "pyproject.toml").read_text())["project"]["license-files"],
    ]
    needed += re.findall(r"scripts/\S+", (ROOT / "MANIFEST.in").read_text())
    assert {*names} == {
        "raftkv",
        "constraints.txt",
        "pyproject.toml",
        "setup.py",
        "scripts/build_wheel.sh",
        "scripts/internal/lib.sh",
        *needed,
    }
    assert all((ROOT / name).exists() for name in names)


def test_compose_file_starts_three_members():
    services = yaml.safe_load((DEPLOY / "compose.yaml").read_text())["services"]
    assert len(services) == 3
    for service in services.values():
        assert service["read_only"]
        ports = check_nodes(IMAGE | service["environment"], [each["hostname"] for each in services.values()])
        for address in [*service.get("ports", []), *service["environment"]["RAFTKV_ADDRESSES"].split()]:
            assert address.endswith(f":{ports['clients']}")


def test_compose_file_builds_the_image_once_and_never_pulls_it():
    services = yaml.safe_load((DEPLOY / "compose.yaml").read_text())["services"]
    [builder] = [name for name, service in services.items() if "build" in service]
    assert {(service["image"], service["pull_policy"]) for service in services.values()} == {("raftkv", "never")}
    assert all(service["depends_on"] == [builder] for name, service in services.items() if name != builder)


def test_pods_have_the_memory_that_the_manual_gives_a_full_node():
    pods = [*yaml.safe_load_all((DEPLOY / "kubernetes.yaml").read_text())][-1]
    [container] = pods["spec"]["template"]["spec"]["containers"]
    config = load_config(None, environment_of(container))
    request, limit = (parse_bytes(container["resources"][each]["memory"] + "B") for each in ("requests", "limits"))
    assert request >= memory_needed(config.max_state_bytes, config.max_history_bytes, 0)
    assert limit >= request + 1.1e9, "responses that clients do not read"


def test_manual_states_the_memory_for_the_default_limits():
    config = load_config(None, {})
    needed = memory_needed(config.max_state_bytes, config.max_history_bytes, config.max_unsent_bytes) / 1e9
    manual = (DEPLOY.parent / "docs/operating/sizing.md").read_text()
    assert f"{needed:.1f} GB of memory" in " ".join(manual.split())
    parts = [float(line.split()[-3]) for line in manual.splitlines() if line.endswith(" GB |")]
    assert sum(parts) == pytest.approx(needed, abs=0.1)


def test_stateful_set_starts_three_members():
    parts = {part["kind"]: part for part in yaml.safe_load_all((DEPLOY / "kubernetes.yaml").read_text())}
    pods = parts["StatefulSet"]["spec"]
    [container] = pods["template"]["spec"]["containers"]
    environment = environment_of(container)
    name = parts["StatefulSet"]["metadata"]["name"]
    ports = check_nodes(environment, [f"{name}-{number}" for number in range(pods["replicas"])])
    named = {port["name"]: port["containerPort"] for port in container["ports"]}
    assert named == {"members": ports["members"], "grpc": ports["clients"], "monitoring": ports["monitoring"]}
    assert [port["targetPort"] for port in parts["Service"]["spec"]["ports"]] == ["grpc"]
    [for_anyone] = [rule for rule in parts["NetworkPolicy"]["spec"]["ingress"] if "from" not in rule]
    assert {port["port"] for port in for_anyone["ports"]} == {"grpc", "monitoring"}
    assert f".{pods['serviceName']}.staging." in environment["RAFTKV_MEMBERS"]
    assert [mount["mountPath"] for mount in container["volumeMounts"]] == ["/data"]


def test_systemd_unit_starts_a_node():
    text = (DEPLOY / "raftkv.service").read_text()
    environment = dict(re.findall(r"^Environment=(\w+)=(.*)$", text, re.M)) | {"RAFTKV_ID": "1"}
    assert set(re.findall(r"# At least (\w+)=\.\.\. and (\w+)=", text)[0]) == {"RAFTKV_ID", "RAFTKV_MEMBERS"}
    [command] = re.findall(r"^ExecStart=\S+/raftkv-node(.*)$", text, re.M)
    arguments = parse_arguments("", shlex.split(command), environment | {"RAFTKV_MEMBERS": "h:1"})
    assert str(arguments.data_dir) == "/var/lib/" + re.findall(r"^StateDirectory=(.*)$", text, re.M)[0]
    assert ports_of(load_config(None, environment)) == {"clients and members": 50051}, "a new unit opens no port"
    environment |= dict(word.split("=") for word in shlex.split((DEPLOY / "node.env").read_text(), comments=True))
    assert len(parse_arguments("", [], environment).addresses) == 3
    assert ports_of(load_config(None, environment)) == {"members": 50051, "clients": 2379, "monitoring": 2381}


@pytest.mark.parametrize("server_responds", [True, False])
def test_systemd_unit_waits_for_the_clock_once_and_not_for_ever(server_responds, tmp_path):
    text = (DEPLOY / "raftkv.service").read_text().replace("\\\n", " ").replace("/run/raftkv", ".")
    assert not re.search("^After=.*time-sync", text, re.M), "that target may never be reached"
    [line] = re.findall(r"^ExecStartPre=-/usr/bin/timeout 30 (.*)$", text, re.M)
    third_answer = "echo NTPSynchronized=yes" if server_responds else "kill $PPID"  # as timeout does
    fake = f'printf x >> asked; if [ "$(cat asked)" = xxx ]; then {third_answer}; else echo NTPSynchronized=no; fi'
    for name, script in {"timedatectl": fake, "sleep": ""}.items():
        (tmp_path / name).write_text(f"#!/bin/sh\n{script}\n")
        (tmp_path / name).chmod(0o755)
    environment = {"PATH": f"{tmp_path}:{os.environ['PATH']}"}
    for start in "boot", "restart":
        how = {"cwd": tmp_path, "env": environment, "start_new_session": True, "timeout": 60}
        said = subprocess.run(shlex.split(line), stdout=subprocess.PIPE, check=False, **how).stdout
        assert said.startswith(b"<4>the clock is not synchronized") == (start == "boot")
        assert (tmp_path / "asked").read_text() == "xxx"


def test_backups_are_confined_like_the_node():
    """Except for the umask, since the node exporter reads their metrics."""
    confinement = (DEPLOY / "raftkv.service").read_text().split("UMask=0077\n")[1].split("\n\n")[0].splitlines()
    assert {"ProtectSystem=strict"} < {*confinement} < {*(DEPLOY / "raftkv-backup.service").read_text().splitlines()}


def test_only_the_readiness_probe_needs_a_leader():
    text = (ROOT / "deploy" / "kubernetes.yaml").read_text()
    [container] = [*yaml.safe_load_all(text)][-1]["spec"]["template"]["spec"]["containers"]
    for name, page in {"startupProbe": "/livez", "livenessProbe": "/livez", "readinessProbe": "/readyz"}.items():
        assert container[name]["httpGet"] == {"path": page, "port": "monitoring"}


def test_recovery_job_has_the_members_and_the_user_of_the_pods():
    pod, job = (pod_in((DEPLOY / name).read_text()) for name in ("kubernetes.yaml", "kubernetes-recover.yaml"))
    [node], [command] = pod["containers"], job["containers"]
    assert environment_of(command)["RAFTKV_JOIN"] == environment_of(node)["RAFTKV_MEMBERS"]
    assert (job["securityContext"], command["volumeMounts"]) == (pod["securityContext"], node["volumeMounts"])
