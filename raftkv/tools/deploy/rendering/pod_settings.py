"""Checks the settings of common.env for Kubernetes, and reports which of them the manifests have. Raises Failed.

A machine checks its settings before it stops its node, but a Kubernetes rollout does not. So while common.env has a
mistake, the manifests keep the settings that they had before. Leaving out only the wrong line would reset that setting
in all pods, and failing would block a renewal or a revocation.
"""

import os
import re
from collections.abc import Iterable, Iterator, Mapping
from pathlib import Path
from typing import Final

from raftkv.common.system.units import parse_bytes, show_bytes
from raftkv.server.config.fields import ConfigError
from raftkv.server.config.node_config import FIELDS
from raftkv.server.config.sources import PREFIX, load_config, mistake_in
from raftkv.tools.daemon.arguments import LOG_LEVELS
from raftkv.tools.deploy.folder import Description
from raftkv.tools.deploy.rendering.kubernetes import NODES, RECOVERY_JOB, common_in, files, variables_in
from raftkv.tools.deploy.rendering.node_settings import limits_for
from raftkv.tools.deploy.rendering.variables import COMMON, common_lines, read_text

_LIMITS: Final = ("RAFTKV_MAX_STATE_BYTES", "RAFTKV_MAX_HISTORY_BYTES", "RAFTKV_MAX_UNSENT_BYTES")
_FILES: Final = {PREFIX + name.upper() for name, field in FIELDS.items() if field.metadata["kind"] == "file"}
_PORTS_AND_PATHS: Final = _FILES | {
    PREFIX + key for key in ("LISTEN", "CLIENT_LISTEN", "MONITORING_LISTEN", "DATA_DIR", "CONFIG")
}


class PodSettings:
    """The variables that the pods get from common.env."""

    def __init__(self, directory: Path, cluster: Description, written: Mapping[str, str]) -> None:
        """`written` has the manifests as they were last generated."""
        self._directory = directory
        self._memory = cluster.memory_bytes
        self.variables = _parsed(common_lines(directory))
        self._mistakes = [mistake for each in self.variables.items() if (mistake := _mistake(*each))]
        if not self._mistakes:
            present = variables_in(read_text(directory / NODES)) if (directory / NODES).exists() else {}
            edits = dict(present.items() - variables_in(written.get(NODES, "")).items())
            if refusal := _refusal(variables_in(files(cluster, self.variables)[NODES]) | edits):
                self._mistakes.append(f"a node would refuse its settings, including those of {NODES}: {refusal}")
        if self._mistakes:
            self.variables = common_in(written.get(RECOVERY_JOB, "")) | common_in(written.get(NODES, ""))

    def report(self) -> Iterator[str]:
        """List the settings that the written manifests have, and warn about all others."""
        if self._mistakes:
            yield from (f"Warning: {self._directory / COMMON}: {each}" for each in self._mistakes)
            yield f"Warning: no change of {COMMON} reaches the pods until you correct that, and repeat the command."
        manifest = read_text(self._directory / NODES)
        pods = variables_in(manifest)
        job = variables_in(read_text(self._directory / RECOVERY_JOB))
        for path, found in (self._directory / NODES, pods), (self._directory / RECOVERY_JOB, job):
            for key, _ in sorted(self.variables.items() - found.items()):
                yield f"Warning: your edits of {path} override {key} of {COMMON}; set it in that manifest."
        effective = {key: value for key, value in self.variables.items() if pods.get(key) == value}
        if not effective:
            return
        shown = (f"{key}={value}" if key.startswith(PREFIX) else key for key, value in effective.items())
        yield f"These settings of {COMMON} take effect when you apply the folder: {', '.join(shown)}"
        if "RAFTKV_CONFIG" in pods or re.search(r"(?m)^[ -]*envFrom:", manifest):
            yield "Warning: they override your envFrom or RAFTKV_CONFIG; delete those that you have also set there."
        for key, limit in zip(_LIMITS, limits_for(self._memory), strict=True):
            if key in effective and parse_bytes(effective[key]) > limit:
                yield f"Warning: {key} overrides the {show_bytes(limit)} that fit into a pod's memory; raise --memory."


def _parsed(common: Iterable[str]) -> dict[str, str]:
    pairs = (line.split("=", 1) for line in common)
    return {key: re.sub(r"""^(["'])(.*)\1$""", r"\2", value) for key, value in pairs}


def _mistake(key: str, value: str) -> str:
    if key in _PORTS_AND_PATHS:
        return f"{key} has to match the pods' ports and volumes; set it in the manifests"
    if key == "PATH":
        return "PATH would hide the programs of the image; delete it"
    if key == "RAFTKV_FOUNDING" and value.lower() != "init":
        return f"{key} must stay init, or pods with empty volumes could found a second cluster; delete it"
    if key == "RAFTKV_LOG_LEVEL" and value not in ("", *LOG_LEVELS):
        return f"{key} must be one of {', '.join(LOG_LEVELS)}, not {value!r}"
    return mistake_in(key, value)


def _refusal(variables: dict[str, str | None]) -> str:
    """Return why a node would refuse to start with these variables.

    The text is empty if the node would start, or if some values are known only inside the pod.
    """
    settings = {}
    for key, value in variables.items():
        if not key.startswith(PREFIX):
            continue
        if value is None or key == "RAFTKV_CONFIG":
            return ""
        settings[key] = os.devnull if value and key in _FILES else value
    try:
        load_config(Path(os.devnull), settings)
    except ConfigError as error:
        return str(error)
    return ""
