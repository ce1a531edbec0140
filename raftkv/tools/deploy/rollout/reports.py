"""Compares what scripts/agent.sh reports of a machine with that machine's folder. It does no I/O."""

import difflib
from base64 import b64decode
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import suppress
from hashlib import sha256
from typing import Any, Final

import yaml

from raftkv.common.protocol.versions import version_key
from raftkv.tools.deploy.editing.history import NODE_SETTINGS, SETTINGS
from raftkv.tools.deploy.folder import Machine
from raftkv.tools.deploy.images import VERSIONED_IMAGE, release_of
from raftkv.tools.deploy.planning.observed import MachineState
from raftkv.tools.deploy.rendering.variables import PEER_LISTS, effective_lines, text_of
from raftkv.tools.deploy.rollout.environments import Target

Files = Mapping[str, bytes]
Facts = Mapping[str, str]
INSTALLED_FILES: Final = (
    *SETTINGS,
    *("ca.pem", "peer-ca.pem", "dropped-cas.pem", "crl.pem", "peer-crl.pem", "backup/ca.pem", "backup/crl.pem"),
    *(f"{name}.{kind}" for name in ("server", "peer", "backup/client") for kind in ("pem", "key")),
    *("raftkv-machine", "ask_cluster.py"),
)


def facts_in(output: str) -> Facts:
    """Parse the lines `fact KEY VALUE` in the agent's output."""
    lines = (line.removeprefix("fact ").partition(" ") for line in output.splitlines() if line.startswith("fact "))
    return {key: value.strip() for key, _, value in lines}


def settings_in(facts: Facts, kind: str, names: Sequence[str] = SETTINGS) -> Files:
    """Return the contents of the reported settings files. `kind` is "installed" or "running"."""
    return {name: b64decode(facts[f"{kind}:{name}"]) for name in names if f"{kind}:{name}" in facts}


def node_service(compose: bytes) -> dict[str, Any]:
    """Return the node's service in compose.yaml. It is empty if the file is invalid, which Compose then explains."""
    with suppress(yaml.YAMLError, TypeError, KeyError, RecursionError):
        return {**yaml.safe_load(text_of(compose, "compose.yaml"))["services"]["node"]}
    return {}


def image_warnings(installed: Files, files: Files) -> Iterator[str]:
    """Yield a warning if the folder's compose.yaml names an older version of the installed image.

    This compares only the tags, because a machine may not have pulled the new image when the plan is shown.
    """
    old, new = (VERSIONED_IMAGE.fullmatch(_image_in(each)) for each in (installed, files))
    if old and new and old["name"] == new["name"] and version_key(new["version"]) < version_key(old["version"]):
        yield f"gets a downgrade from the image {old[0]} to {new[0]}"


def _image_in(files: Files) -> str:
    return str(node_service(files.get("compose.yaml", b"")).get("image"))


def compare(
    facts: Facts, files: Files, target: Target | None, is_known: Callable[[str, bytes], bool], overwrites: bool
) -> MachineState:
    """Return the state of a machine that has reported these facts, and should have these files.

    `is_known` tells whether the folder has ever had this content in the file with this name.
    """
    installed, running = settings_in(facts, "installed"), settings_in(facts, "running")
    digests = {name: sha256(content).hexdigest() for name, content in files.items()}
    stale = [name for name in INSTALLED_FILES if facts.get(f"digest:{name}") != digests.get(name)]
    changes = [line for name in installed for line in _difference(name, installed[name], files.get(name, b""))]
    if installed and (others := [name for name in stale if name not in SETTINGS]):
        changes.append(f"new: {' '.join(others)}")
    other_changes = tuple(each for each in changes if not each.startswith(NODE_SETTINGS))
    changes_program = "changes_program" in facts
    program_changes = target.changes if target and changes_program else ()
    has_other_settings = any(_for_node(name, running) != _for_node(name, files) for name in NODE_SETTINGS)
    if "running" in facts and (has_other_settings or "outdated" in facts) and not changes:
        changes.append("its process was started with other settings")
    obstacle = facts.get("obstacle", "")
    if not obstacle and not overwrites:
        unknown = {name: content for name, content in installed.items() if not is_known(name, content)}
        obstacle = _why_not_overwritten(unknown, files, facts.get("older", ""))
    return MachineState(
        obstacle=obstacle,
        is_running="running" in facts,
        cluster_id=facts.get("cluster", ""),
        has_files=not stale,
        lacks_only_settings={*stale} <= {*NODE_SETTINGS},
        changes=(*program_changes[: 1 if "unprepared" in facts else None], *changes),
        other_changes=other_changes,
        is_outdated="running" in facts and (has_other_settings or changes_program or "outdated" in facts),
        is_prepared="unprepared" not in facts,
        changes_settings="running" in facts and has_other_settings,
        changes_program=changes_program,
        program_changes=program_changes,
        why_broken=facts.get("broken", ""),
        is_repair=bool(target and target.is_repair),
        version=target.version if target else facts.get("version", ""),
        image_version=release_of(_image_in(files)),
    )


def blocked_ports(probes: Mapping[Machine, Facts]) -> Iterator[str]:
    """Describe each member port that its own machine can connect to, but others cannot."""
    for machine, own in probes.items():
        key = f"port:{machine.peer_address}"
        port = machine.peer_address.rpartition(":")[2]
        blocked = [other.name for other, facts in probes.items() if facts.get(key) == "closed"]
        if blocked and own.get(key) == "open":
            yield (
                f"{', '.join(blocked)} cannot connect to {machine.peer_address}, although the node listens there; open "
                f"port {port} to the other members in the firewall of {machine.name}, and check the route to it"
            )


def _why_not_overwritten(unknown: Files, files: Files, older: str) -> str:
    if older:
        return f"this folder is older than the installed one: {older}. Use its latest copy, or add --overwrite"
    lines = [line for name in unknown for line in _difference(name, unknown[name], files.get(name, b""))]
    problem = (
        "it has settings that this folder has never had. Use the folder's latest copy, or repeat the machine's edits "
        "in the folder; --overwrite makes these changes:"
    )
    return "\n    ".join([problem, *lines]) if lines else ""


def _difference(name: str, old: bytes, new: bytes) -> list[str]:
    lines = difflib.ndiff(effective_lines(old), effective_lines(new))
    return [f"{name}: {line}" for line in lines if line[0] in "+-"]


def _for_node(name: str, files: Files) -> object:
    """Return the part of a settings file that a running node depends on."""
    if name == "compose.yaml":
        return node_service(files.get(name, b""))
    return [line for line in effective_lines(files.get(name, b"")) if line.partition("=")[0] not in PEER_LISTS]
