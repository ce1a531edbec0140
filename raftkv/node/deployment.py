"""Tells DOCTOR how this node is run, and warns of limits that do not fit its container."""

from __future__ import annotations

from raftkv.config import NodeConfig
from raftkv.config.fields import is_derived
from raftkv.config.memory import EXCESS_ADVICE, describe_excess
from raftkv.config.node_config import FIELDS
from raftkv.node.memory import is_in_container, memory_limit
from raftkv.wire import raft_pb2 as wire


def describe_deployment(config: NodeConfig, joins: bool, address: str, backup_time: float) -> wire.Deployment:
    return wire.Deployment(
        may_found=config.founding != "init" and not joins,
        has_member_port=bool(config.client_listen),
        requires_certificates=bool(config.tls_ca) and config.client_certs == "required",
        member_address=address,
        memory_bytes=memory_limit(),
        is_in_container=is_in_container(),
        derived_settings=[name.upper() for name in FIELDS if is_derived(getattr(config, name))],
        backup_time=backup_time,
    )


def container_warnings(config: NodeConfig) -> list[str]:
    """Return a warning if the configured limits do not fit the container's memory. DOCTOR reports the same, but can't
    once the system has killed the node."""
    values = {name.upper(): getattr(config, name) for name in FIELDS}
    excess = describe_excess(memory_limit(), values.__getitem__, lambda key: not is_derived(values[key]))
    return [f"{excess}: {EXCESS_ADVICE}"] if excess and is_in_container() else []
