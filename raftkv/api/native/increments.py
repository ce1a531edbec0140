"""Lets the operation INCREMENT into the log only if every member can apply it."""

from __future__ import annotations

from raftkv.peers.conversion import INCREMENTS_VERSION
from raftkv.protocol.operations import OUTDATED, Code, codes_of
from raftkv.rpc import StatusCode
from raftkv.rpc.call import Refusal
from raftkv.server.host import Host


def refused_increments(batch: bytes, host: Host) -> dict[int, str]:
    """Return position -> reason for the increments of a batch if a member is of an earlier version. Raises Refusal if
    that is not known yet, so that the client sends the batch again."""
    version = host.cluster_version
    if version >= INCREMENTS_VERSION:
        return {}
    if not version:
        text = "it is not known yet whether all members support INCR: each has to answer a leader once"
        raise Refusal(StatusCode.FAILED_PRECONDITION, text)
    return {position: OUTDATED for position, code in enumerate(codes_of(batch)) if code == Code.INCREMENT}
