"""Tells `DOCTOR --production` how this node is run."""

from __future__ import annotations

import os
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path

from raftkv.config import NodeConfig
from raftkv.wire import raft_pb2 as wire


def describe_deployment(config: NodeConfig, joins: bool, address: str, backup_time: float) -> wire.Deployment:
    return wire.Deployment(
        may_found=config.founding != "init" and not joins,
        has_member_port=bool(config.client_listen),
        requires_certificates=bool(config.tls_ca) and config.client_certs == "required",
        member_address=address,
        memory_bytes=min(memory_limits(), default=0),
        backup_time=backup_time,
    )


def memory_limits(root: Path = Path("/")) -> Iterator[int]:
    """The machine's memory, and the limits of the control groups (version 1 or 2) that contain this process."""
    with suppress(AttributeError, OSError, ValueError):  # not every system has sysconf
        yield max(os.sysconf("SC_PHYS_PAGES") * os.sysconf("SC_PAGE_SIZE"), 0)
    with suppress(OSError, ValueError):
        for line in (root / "proc/self/cgroup").read_text().splitlines():
            _, controller, name = line.split(":", 2)
            if file := {"": "memory.max", "memory": "memory.limit_in_bytes"}.get(controller):
                group = Path(name.lstrip("/"))
                for each in (group, *group.parents):
                    with suppress(OSError, ValueError):  # a container sees only some groups, and "max" is no limit
                        yield int((root / "sys/fs/cgroup" / controller / each / file).read_text())
