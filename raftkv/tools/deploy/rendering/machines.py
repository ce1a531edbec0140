"""Makes the texts in the folder of a machine that runs its node under systemd or Compose."""

from collections.abc import Sequence
from typing import Final

from raftkv.client.access.layout import BACKUP_PROFILE
from raftkv.common.protocol.addresses import is_numeric
from raftkv.tools.deploy.folder import Description, Machine
from raftkv.tools.deploy.rendering.node_settings import INSTALLED, common_settings
from raftkv.tools.deploy.rendering.templates import as_yaml, documents_in, script, template
from raftkv.tools.deploy.rendering.variables import COMMON

COMMON_SETTINGS: Final = f"# From {COMMON}:"
OWN_SETTINGS: Final = (
    "# Put your own settings below this line. They override those above, and `raftkv setup` keeps them."
)
KEPT_BACKUPS: Final = 8
"""How many backups a machine keeps. Fewer than in deploy/, since they may share a disk with the node's data."""


def files(cluster: Description, common: Sequence[str]) -> dict[str, str]:
    """Return the generated files by their paths in the folder. `common` has the lines of common.env."""
    found: dict[str, str] = {}
    for machine in cluster.members:
        own = _units() if cluster.form == "systemd" else {"compose.yaml": _compose(cluster, machine)}
        own["node.env"] = _node_env(cluster, machine, common)
        own["backup.env"] = f"RAFTKV_PROFILE={INSTALLED}/{BACKUP_PROFILE}\n"
        own["install.sh"] = script("install.sh").replace("form=systemd", f"form={cluster.form}")
        own["raftkv-machine"] = script("machine.sh")
        own["ask_cluster.py"] = script("ask_cluster.py")
        found |= {f"{machine.name}/{name}": text for name, text in own.items()}
    return found


def _node_env(cluster: Description, machine: Machine, common: Sequence[str]) -> str:
    others = [each for each in (*cluster.members, *cluster.predecessors) if each != machine] or [machine]
    key, listed = ("MEMBERS", cluster.founders) if machine.is_founder and not cluster.has_moved else ("JOIN", others)
    settings = {
        "ID": str(machine.id),
        "NAME": (cluster.form == "compose" and machine.first_name) or machine.name,
        key: " ".join(address for each in listed for address in each.peer_addresses),
        "LISTEN": _listen(machine.peer_address),
        "CLIENT_LISTEN": _listen(machine.client_address),
        "CLIENT_ADVERTISE": machine.client_address,
        "MONITORING_LISTEN": _listen(machine.monitoring_address),
        **common_settings(cluster.memory_bytes),
    }
    head = f"# Written by `raftkv setup` for {cluster.memory_bytes >> 20} MiB of memory."
    shared = [COMMON_SETTINGS, *common] if common else []
    return "\n".join([head, *(f'RAFTKV_{key}="{value}"' for key, value in settings.items()), *shared, OWN_SETTINGS, ""])


def _listen(address: str) -> str:
    """Return the address to listen on. For a host name this is the port alone, which means all interfaces.

    On the machine itself, its name often resolves to 127.0.1.1.
    """
    return address if is_numeric(address) else f":{address.rpartition(':')[2]}"


def _units() -> dict[str, str]:
    names = "raftkv.service", "raftkv-backup.service", "raftkv-backup.timer"
    return {name: template(f"deploy/{name}").replace("--keep 48", f"--keep {KEPT_BACKUPS}") for name in names}


def _compose(cluster: Description, machine: Machine) -> str:
    common = documents_in("deploy/compose.yaml")[0]["x-node"]
    del common["environment"]
    if cluster.image != common["image"]:
        del common["pull_policy"]
    # Published ports would bypass the machine's firewall.
    common |= {"image": cluster.image, "network_mode": "host"}
    node = {
        "env_file": "node.env",
        "mem_limit": f"{cluster.memory_bytes >> 20}m",
        "volumes": ["data:/data", f"./:{INSTALLED}:ro"],
    }
    one_backup = f"timeout 3000 raftkv BACKUP /data --keep {KEPT_BACKUPS} --metrics /data/raftkv.prom"
    backup = {
        "env_file": "backup.env",
        "entrypoint": ["sh", "-c", f"while :; do {one_backup} && sleep 3600 || sleep 300; done"],
        "stop_signal": "SIGKILL",  # a container's first process ignores SIGTERM unless it has a handler
        "healthcheck": {"disable": True},
        "volumes": ["backups:/data", f"./{BACKUP_PROFILE}:{INSTALLED}/{BACKUP_PROFILE}:ro"],
    }
    project = {
        "name": f"raftkv-{(machine.first_name or machine.name).replace('.', '-')}",
        "services": {"node": common | node, "backup": common | backup},
        "volumes": {"data": {}, "backups": {}},
    }
    return as_yaml(
        "One member and its backups. Start it with install.sh, which lets the containers read their keys.", project
    )
