"""Handles a node that is started with RAFTKV_PASSWORD, as users of other databases' container images tend to do.

Only clients read that variable, so a new cluster would serve without a password. So such a node refuses to bootstrap a
cluster that other machines can reach. In an existing cluster it only warns, since refusing to start would cause an
outage.
"""

import logging
import os
import threading
from dataclasses import replace
from typing import Final

from raftkv.common.protocol.addresses import is_loopback
from raftkv.common.rpc.sockets.ports import Audience
from raftkv.core.storage.data_directory import has_data
from raftkv.core.storage.replacement import was_replaced
from raftkv.server.config import ConfigError
from raftkv.server.node.node import NodeRuntime
from raftkv.server.node.ports import plan_ports
from raftkv.server.node.startup import Start
from raftkv.server.peers.bootstrap.types import Action, CannotJoin, Place, State

log = logging.getLogger("raftkv")

_CHECK_S: Final = 1.0


def forbid_founding(start: Start, place: Place) -> Start:
    """Return `start`, changed so that the node can only join a cluster if `founding_refusal` applies. Raises
    ConfigError or CannotJoin if the node is about to found one.
    """
    if not (refusal := founding_refusal(start)):
        return start
    if place.action is not Action.FOUND:
        return replace(start, state=State.JOIN)
    if len(start.founders or ()) == 1:
        raise ConfigError(refusal)
    # The cluster may exist while its other members are still booting, so a service manager has to try again.
    raise CannotJoin(f"no other founder reports a cluster, and {refusal}")


def founding_refusal(start: Start) -> str:
    """Return why this node may not bootstrap a cluster, or "" if it may. Only a founder without data is ever refused.
    Raises ConfigError.
    """
    variable = _variable()
    if not variable or start.founders is None or start.config.founding == "init" or _is_on_loopback(start):
        return ""
    if has_data(start.directory) or was_replaced(start.directory):
        return ""
    return (
        f"{variable} sets no password, since only clients read it, so this node starts no new cluster; unset it, and "
        "then add users and run AUTH ON in the client, or use `raftkv setup`"
    )


def warn_while_open(node: NodeRuntime, stopping: threading.Event) -> None:
    """If the node was given a password, warn once that it has no effect. This blocks until the node serves without
    authentication, or stops: a member that is catching up does not know the users yet."""
    if not (variable := _variable()):
        return
    while not (node.server.serving_state.is_serving and node.server.callers.is_open):
        if stopping.wait(_CHECK_S):
            return
    log.warning(
        "%s does not protect this node: only clients read that variable, and authentication is off; to require a "
        "password, add users and run AUTH ON in the client",
        variable,
    )


def _variable() -> str:
    return next(filter(os.environ.get, ("RAFTKV_PASSWORD", "RAFTKV_PASSWORD_FILE")), "")


def _is_on_loopback(start: Start) -> bool:
    """Whether all founders are on loopback, and this node serves clients only on loopback. A node in a container often
    has the address localhost, but listens on all addresses.
    """
    founders = start.founders or {}
    ports = plan_ports(start.config, founders.get(start.id, ""))
    listened = [each.address for each, port in ports if port.audience is not Audience.MONITORING and not each.is_unix]
    return all(map(is_loopback, (*founders.values(), *listened, *filter(None, [start.config.http_listen]))))
