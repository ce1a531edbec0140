"""How etcd's API and the HTTP pages name the version and the alarms."""

from raftkv.wire.etcd import rpc_pb2 as rpc


def cluster_version(version: str) -> str:
    return f"{version.rpartition('.')[0]}.0"


def alarm_name(kind: int) -> str:
    """Return the name of an alarm, or its number: clients may raise alarms that have no name."""
    known: list[int] = rpc.AlarmType.values()
    return rpc.AlarmType.Name(kind) if kind in known else str(kind)
