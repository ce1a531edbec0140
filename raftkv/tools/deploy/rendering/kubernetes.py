"""Adapts the manifests in deploy/ to a cluster's description.

All pods of a StatefulSet mount the same Secret, so they share one folder and its certificates.
"""

import re
import shlex
from base64 import b64encode
from collections.abc import Iterable, Mapping
from contextlib import suppress
from pathlib import Path
from typing import Any, Final

import yaml

from raftkv.client.access.layout import (
    ADMIN,
    BACKUP_PROFILE,
    CLIENT_CRL,
    KUBERNETES,
    PROFILE_ADDRESSES,
    PROFILE_CA,
    PROFILE_CERT,
    PROFILE_KEY,
)
from raftkv.tools.deploy.folder import CLIENT_PORT, Description, read_file
from raftkv.tools.deploy.rendering.node_settings import INSTALLED, TLS_FILES, common_settings
from raftkv.tools.deploy.rendering.templates import as_yaml, documents_in, script
from raftkv.tools.deploy.rendering.variables import COMMON

NODES: Final = f"{KUBERNETES}/nodes.yaml"
RECOVERY_JOB: Final = f"{ADMIN}/recover.yaml"
FROM_COMMON: Final = f" # from {COMMON}"
_PORTS: Final = {"grpc": CLIENT_PORT, "members": CLIENT_PORT + 1, "monitoring": CLIENT_PORT + 2}
_NODE_SECRET: Final = "kv-tls"
_BACKUP_SECRET: Final = "kv-backup"


def peer_hosts(cluster: Description) -> list[str]:
    """Return the names in the certificate that the pods show to each other."""
    return [f"*.{_domain(cluster)}"]


def server_hosts(cluster: Description) -> list[str]:
    """Return the names in the certificate that the pods show to clients."""
    service = [f"kv-client.{cluster.namespace}{end}" for end in ("", ".svc", f".svc.{cluster.domain}")]
    return [*peer_hosts(cluster), "kv-client", *service, "localhost", "127.0.0.1"]


def _domain(cluster: Description) -> str:
    return cluster.members[0].host.partition(".")[2]


def files(cluster: Description, common: Mapping[str, str]) -> dict[str, str]:
    """Return the manifests and scripts by their paths in the folder. `common` has further variables for the nodes.

    The Job for a recovery is in admin/, so that `kubectl apply` can take all of kubernetes/.
    """
    forwards = [f"{each.name}={each.admin_address.rpartition(':')[2]}:{CLIENT_PORT}" for each in cluster.members]
    return {
        NODES: _marked(_nodes(cluster, common), common),
        f"{KUBERNETES}/backup.yaml": _backup(cluster),
        RECOVERY_JOB: _marked(_recover(cluster, common), common),
        f"{ADMIN}/forward.sh": script("forward.sh") + shlex.join(["forward", cluster.namespace, *forwards]) + "\n",
        f"{ADMIN}/backups": _job_script(cluster, "backups"),
        f"{ADMIN}/recover": _job_script(cluster, "recover"),
    }


def pod_in(manifest: str) -> Any:
    """Return the pod template of the StatefulSet or of the recovery Job, or None if the edited manifest has none."""
    with suppress(yaml.YAMLError, ValueError, LookupError, TypeError, RecursionError):
        for part in filter(None, yaml.safe_load_all(manifest)):
            if (part["kind"], part["metadata"]["name"]) in (("StatefulSet", "kv"), ("Job", "kv-recover")):
                return part["spec"]["template"]
    return None


def variables_in(manifest: str) -> dict[str, str | None]:
    """Return the variables of the node or the recovery in a manifest. A value that Kubernetes computes is None."""
    with suppress(ValueError, LookupError, TypeError):
        containers = pod_in(manifest)["spec"]["containers"]
        container = next((each for each in containers if each["name"] in ("node", "recover")), containers[0])
        return {str(each["name"]): _value_of(each) for each in container["env"]}
    return {}


def common_in(manifest: str) -> dict[str, str]:
    """Return the variables of a manifest that are marked as coming from common.env."""
    marked = re.findall(rf"""- name: ['"]?(\w+).*\n +value: .*{FROM_COMMON}\n""", manifest)
    return {key: value or "" for key, value in variables_in(manifest).items() if key in marked}


def _value_of(variable: Mapping[str, object]) -> str | None:
    value = str(variable.get("value", ""))
    return None if "valueFrom" in variable or "$(" in value.replace("$$", "") else value.replace("$$", "$")


def _marked(manifest: str, common: Iterable[str]) -> str:
    for key in common:
        manifest = re.sub(f"- name: ['\"]?{key}['\"]?\n +value: .*", rf"\g<0>{FROM_COMMON}", manifest)
    return manifest


def _job_script(cluster: Description, command: str) -> str:
    functions = script("jobs.sh").rpartition("\nmain ")[0]
    return f'{functions}\nmain {cluster.namespace} recover.yaml {command} "$@"\n'


def secrets(cluster: Description, folder: Path) -> str:
    """Return the manifest of the Secrets with this folder's certificates and keys. Raises Failed."""
    profile = PROFILE_CA, PROFILE_CERT, PROFILE_KEY, PROFILE_ADDRESSES, CLIENT_CRL
    parts = [
        _secret(_NODE_SECRET, folder, TLS_FILES.values()),
        _secret(_BACKUP_SECRET, folder / BACKUP_PROFILE, profile),
    ]
    return _manifest(cluster, "The certificates and keys in this folder. Keep this file secret.", parts)


def _secret(name: str, folder: Path, names: Iterable[str]) -> dict[str, object]:
    data = {each: b64encode(read_file(folder / each)).decode() for each in names}
    return {"apiVersion": "v1", "kind": "Secret", "metadata": {"name": name}, "data": data}


def _nodes(cluster: Description, common: Mapping[str, str]) -> str:
    parts = documents_in("deploy/kubernetes.yaml")
    for service in (part for part in parts if part["kind"] == "Service"):
        for port in service["spec"]["ports"]:
            port["port"] = _PORTS[port["name"]]
            if port["name"] != "monitoring":
                port["appProtocol"] = "tls"  # Istio would take a port named grpc for plain text
    [pods] = [part["spec"] for part in parts if part["kind"] == "StatefulSet"]
    pods["replicas"] = len(cluster.members)
    _set_storage(pods["volumeClaimTemplates"][0], cluster.volume_bytes)
    for port in _as_node(cluster, pods["template"]["spec"], common)["ports"]:
        port["containerPort"] = _PORTS[port["name"]]
    return _manifest(cluster, "The members. No pod is ready until the administrator has founded the cluster.", parts)


def _backup(cluster: Description) -> str:
    claim, schedule = parts = documents_in("deploy/kubernetes-backup.yaml")
    _set_storage(claim, cluster.volume_bytes * 25 // 10)  # room for 25 backups; a node's volume holds ten
    pod = schedule["spec"]["jobTemplate"]["spec"]["template"]["spec"]
    _adapt(cluster, pod, _BACKUP_SECRET, {"RAFTKV_PROFILE": INSTALLED})
    return _manifest(cluster, "Hourly backups.", parts)


def _recover(cluster: Description, common: Mapping[str, str]) -> str:
    [job] = documents_in("deploy/kubernetes-recover.yaml")
    container = _as_node(cluster, job["spec"]["template"]["spec"], common)
    container["args"] = "THE_OPTIONS"
    # A recovery must not be killed, and a backup may be larger than a member's store.
    container["resources"]["limits"]["memory"] = f"{2 * cluster.memory_bytes >> 20}Mi"
    text = _manifest(cluster, 'The Job for "Loss of a majority" in the manual.', [job])
    for key, indent, entry in (
        ("volumeMounts", 8, "mountPath: /backups, readOnly: true"),
        ("volumes", 6, "persistentVolumeClaim: { claimName: kv-backup }"),
    ):
        text = text.replace(f" {key}:\n", f" {key}:\n{' ' * indent}# - {{ name: backups, {entry} }}\n")
    return text.replace("args: THE_OPTIONS", "args: [THE_OPTIONS]")


def _as_node(cluster: Description, pod: Any, common: Mapping[str, str]) -> Any:
    settings = {
        "MEMBERS": f"kv-{{0..{len(cluster.founders) - 1}}}.{_domain(cluster)}:{_PORTS['members']}",
        "LISTEN": f":{_PORTS['members']}",
        "CLIENT_LISTEN": f":{_PORTS['grpc']}",
        "MONITORING_LISTEN": f":{_PORTS['monitoring']}",
        **common_settings(cluster.memory_bytes),
        "TRUSTED_NETWORKS": "*",  # pods may have any address, and only the cluster's network reaches them
    }
    variables = {f"RAFTKV_{key}": value for key, value in settings.items()}
    variables.update(sorted(common.items()))  # sorted, since another order would restart the pods
    container = _adapt(cluster, pod, _NODE_SECRET, variables)
    for amounts in container["resources"].values():
        amounts["memory"] = f"{cluster.memory_bytes >> 20}Mi"
    return container


def _adapt(cluster: Description, pod: Any, secret: str, variables: Mapping[str, str]) -> Any:
    """Set the pod's image and variables, mount the Secret, and return the pod's container."""
    [container] = pod["containers"]
    container["image"] = cluster.image
    # Each $ is doubled, since Kubernetes would expand $(NAME).
    container["env"] = [{"name": key, "value": value.replace("$", "$$")} for key, value in variables.items()]
    container["volumeMounts"].append({"name": "tls", "mountPath": INSTALLED, "readOnly": True})
    # The files belong to root and to the pod's fsGroup, so the group must be able to read them.
    pod.setdefault("volumes", []).append({"name": "tls", "secret": {"secretName": secret, "defaultMode": 0o440}})
    return container


def _set_storage(claim: Any, size: int) -> None:
    claim["spec"]["resources"]["requests"]["storage"] = f"{(size >> 30) + 1}Gi"


def _manifest(cluster: Description, comment: str, parts: list[Any]) -> str:
    for part in parts:
        part["metadata"]["namespace"] = cluster.namespace  # the certificates are valid only in this namespace
    return as_yaml(comment, *parts)
