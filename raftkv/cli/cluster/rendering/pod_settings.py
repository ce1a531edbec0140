"""Checks the settings of common.env for Kubernetes, and reports which of them the manifests have. Raises Failed.

A machine checks its settings before it stops its node, but a rollout does not. So a wrong line never reaches a pod.
"""

from __future__ import annotations

import os
import re
from collections.abc import Iterable, Iterator
from pathlib import Path
from typing import Final

from raftkv.cli.cluster.rendering.kubernetes import NODES, RECOVERY_JOB, variables_in
from raftkv.cli.cluster.rendering.variables import COMMON, common_lines, read_text
from raftkv.cli.daemon.arguments import LOG_LEVELS
from raftkv.config.fields import ConfigError
from raftkv.config.node_config import FIELDS
from raftkv.config.sources import PREFIX, load_config, mistake_in

_FILES: Final = {PREFIX + name.upper() for name, field in FIELDS.items() if field.metadata["kind"] == "file"}
_PORTS_AND_PATHS: Final = _FILES | {
    PREFIX + key for key in ("LISTEN", "CLIENT_LISTEN", "MONITORING_LISTEN", "DATA_DIR", "CONFIG")
}


def valid_settings(common: Iterable[str]) -> dict[str, str]:
    """Return the variables that the pods get from these lines of common.env."""
    return {key: value for key, value in _parsed(common).items() if not _mistake(key, value)}


def report_settings(directory: Path) -> Iterator[str]:
    """List the settings of common.env that the pods get, and warn about all others."""
    pods = variables_in(read_text(directory / NODES))
    job = variables_in(read_text(directory / RECOVERY_JOB))
    effective = []
    for key, value in _parsed(common_lines(directory)).items():
        if mistake := _mistake(key, value):
            yield f"Warning: the pods do not get this line of {directory / COMMON}: {mistake}"
            continue
        for name, variables in (NODES, pods), (RECOVERY_JOB, job):
            if variables.get(key) != value:
                yield f"Warning: your edits of {directory / name} override {key} of {COMMON}; set it in that manifest."
        if pods.get(key) == value:
            effective.append(f"{key}={value}" if key.startswith(PREFIX) else key)  # a proxy's URL may have a password
    if effective:
        yield f"These settings of {COMMON} take effect when you apply the folder: {', '.join(effective)}"
    if refusal := _refusal(pods):
        yield f"Warning: do not apply the folder yet, since a node would refuse its settings: {refusal}"


def _parsed(common: Iterable[str]) -> dict[str, str]:
    pairs = (line.split("=", 1) for line in common)
    return {key: re.sub(r"""^(["'])(.*)\1$""", r"\2", value) for key, value in pairs}


def _mistake(key: str, value: str) -> str:
    if key in _PORTS_AND_PATHS:
        return f"{key} has to match the pods' ports and volumes; set it in the manifests"
    if key == "RAFTKV_LOG_LEVEL" and value not in ("", *LOG_LEVELS):
        return f"{key} must be one of {', '.join(LOG_LEVELS)}, not {value!r}"
    return mistake_in(key, value)


def _refusal(variables: dict[str, str | None]) -> str:
    """Why a node would not start with these variables together. Empty also if some are known only in the pod."""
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
