"""Tells DOCTOR how this node is run, and warns of limits that do not fit its container."""

from raftkv.common.rpc.sockets.ports import SHARED, Port
from raftkv.server.config import NodeConfig
from raftkv.server.config.fields import is_derived
from raftkv.server.config.memory import EXCESS_ADVICE, describe_excess
from raftkv.server.config.node_config import FIELDS
from raftkv.server.node.sizing.memory import measure_memory, ulimit_warning
from raftkv.wire import raft_pb2 as wire


def describe_deployment(
    config: NodeConfig, joins: bool, address: str, open_ports: set[Port], backup_time: float
) -> wire.Deployment:
    memory = measure_memory()
    return wire.Deployment(
        may_found=config.founding != "init" and not joins,
        has_member_port=bool(config.client_listen) and SHARED not in open_ports,
        requires_certificates=config.requires_certificates,
        member_address=address,
        memory_bytes=memory.limit,
        is_in_container=memory.is_in_container,
        derived_settings=[name.upper() for name in FIELDS if is_derived(getattr(config, name))],
        backup_time=backup_time,
    )


def container_warnings(config: NodeConfig) -> list[str]:
    """Return warnings if the configured limits do not fit the container's memory, or `ulimit` is too low. DOCTOR can't
    report anything once the system has killed the node."""
    values = {name.upper(): getattr(config, name) for name in FIELDS}
    memory = measure_memory()
    excess = describe_excess(memory, values.__getitem__, lambda key: not is_derived(values[key]))
    of_limits = f"{excess}: {EXCESS_ADVICE}" if excess and memory.is_in_container else ""
    return [warning for warning in (of_limits, ulimit_warning()) if warning]
