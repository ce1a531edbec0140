"""How etcd's API and the HTTP pages name the version and the alarms."""

from __future__ import annotations

from typing import Final

from raftkv.wire.etcd import rpc_pb2 as rpc

VERSION: Final = "3.5.21"
"""The version of etcd that this server reports. Clients compare the three numbers, and some require at least 3.5.13.
From 3.5.28 on, MemberList would have to need a login, and Patroni before 4.1 could not connect."""
CLUSTER_VERSION: Final = f"{VERSION.rpartition('.')[0]}.0"


def alarm_name(kind: int) -> str:
    """Return the name of an alarm, or its number: clients may raise alarms that have no name."""
    known: list[int] = rpc.AlarmType.values()
    return rpc.AlarmType.Name(kind) if kind in known else str(kind)
