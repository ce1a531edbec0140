"""Describes the settings that all members should share, so that DOCTOR can compare them.

The members report no paths or names. For a file setting and HTTP_HOSTS, they report only whether it has a value. For a
list such as CORS, they report a hash of its items.
"""

import hashlib
from typing import Final

from raftkv.common.protocol.endpoints import split_list
from raftkv.server.config.fields import Comparison, show_plain
from raftkv.server.config.node_config import FIELDS, NodeConfig

_NOT_SET: Final = "no value"


def describe_shared(config: NodeConfig) -> tuple[dict[str, str], dict[str, str]]:
    """Return `settings` and `other_settings` of an `Examination` (raft.proto)."""
    numbers = {}
    others = {}
    for name, field in FIELDS.items():
        value = getattr(config, name)
        comparison = field.metadata["comparison"]
        if comparison is Comparison.NONE:
            continue
        if field.metadata["kind"] not in ("number", "switch"):
            others[name.upper()] = _describe(show_plain(value), comparison)
        elif value != field.default:
            numbers[name.upper()] = show_plain(value)
    return numbers, others


def _describe(text: str, comparison: Comparison) -> str:
    if not (items := sorted(set(split_list(text)))):
        return _NOT_SET
    if comparison is Comparison.PRESENCE:
        return _NOT_SET if "*" in items else "a value"  # a list that allows everything restricts nothing
    if comparison is Comparison.DIGEST:
        return f"a value with the hash {hashlib.sha256(ascii(items).encode()).hexdigest()[:8]}"
    return text
