"""Explains settings whose values are allowed but unusual: the user may have meant another unit."""

from typing import Final

from raftkv.common.system.packages import OF_NODE, describe_fallbacks
from raftkv.common.system.platforms import PURE_PYTHON, PURE_PYTHON_ADVICE, SYSTEM_WARNINGS, has_pure_python_protobuf
from raftkv.common.system.units import show_seconds
from raftkv.server.config.fields import MIB, TIB, other_unit
from raftkv.server.config.node_config import FIELDS, NodeConfig

_USUAL: Final = {
    "lease_duration": (0.02, 10, "after a leader has failed, writes may have to wait for that long"),
    "election_timeout": (0.05, 60, "after a leader has failed, the cluster has none for at least that long"),
    "heartbeat_interval": (0.01, 30, "the time between two heartbeats"),
    "patience": (0, 1, "a write may wait for a slow member for that long"),
    "peer_timeout": (0.05, 60, "a dead connection to another member is noticed after that time"),
    "call_timeout": (0.1, 300, "a client may wait for an error for that long"),
    "session_timeout": (60, 31 * 86400, "a client that writes nothing for that long needs a new session"),
    "max_key_bytes": (16, MIB, "longer keys are refused"),
    "max_value_bytes": (1024, 256 * MIB, "longer values are refused"),
    "max_state_bytes": (MIB, TIB, "writes are refused when keys and values take more than that"),
}
"""The usual range of a setting, and the effect of its value for users."""


def unusual(config: NodeConfig) -> list[str]:
    """Return a line for each setting whose value is allowed but unusual, and for an unsuitable installation."""
    lines = [*SYSTEM_WARNINGS]
    for name, (low, high, meaning) in _USUAL.items():
        value = getattr(config, name)
        unit = FIELDS[name].metadata["unit"]
        if value and not low <= value <= high:
            amount = show_seconds(value) if unit == "seconds" else f"{value} bytes"
            hint = other_unit(value, low, high, unit)
            lines.append(f"{name.upper()} = {value:.15g} means {amount}: {meaning}{hint}")
    if config.transport == "grpcio" and not config.http_listen:
        lines.append(
            "TRANSPORT = grpcio means that metrics, health checks over HTTP, JSON and the web page need a port of "
            "their own: they are off until HTTP_LISTEN is set"
        )
    if has_pure_python_protobuf():
        lines.append(f"{PURE_PYTHON}; {PURE_PYTHON_ADVICE}")
    if fallbacks := describe_fallbacks(*OF_NODE):
        lines.append(fallbacks)
    return lines
