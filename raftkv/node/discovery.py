"""Finds out which member this machine is, from its host name (`raftkv-node auto`).

All nodes of a Kubernetes StatefulSet have the same arguments, and only their names differ: kv-0, kv-1 and so on. Ids
and founding members follow from these names and the arguments alone, never from an answer of the name server: nodes
that see different answers would found different clusters, or take the same id.

A machine with a later number than the founding members joins the running cluster. So does a founding member that
starts with an empty data directory after the cluster has added its id again.
"""

from __future__ import annotations

import re
import time
from collections.abc import Mapping, Sequence

from raftkv.client.cluster import Cluster
from raftkv.client.errors import NotApplied
from raftkv.node.joining import AGAIN_S, access_of_newcomer, entry_of
from raftkv.peers.addresses import RANGE, AddressError, canonical
from raftkv.rpc.tls.client import Connector
from raftkv.rpc.transports import BUILTIN
from raftkv.storage.interface import Identity


def find_id(host_name: str, words: Sequence[str], founders: Mapping[int, str]) -> int:
    """Return the id of the member on the machine with this name. `words` are the founding members' addresses as they
    were given on the command line, perhaps with a range (`kv-{0..2}.kv:50051`), and `founders` has the same addresses
    by id. Raises AddressError if the id would not be certain."""
    name = _first_label(host_name)
    found = [id for id, address in founders.items() if _first_label(canonical(address).rpartition(":")[0]) == name]
    if len(found) == 1:
        return found[0]
    if not found and len(words) == 1 and (numbers := RANGE.search(words[0])):
        before, after = _first_label(words[0][: numbers.start()]), words[0][numbers.end() :].partition(".")[0].lower()
        later = re.fullmatch(f"{re.escape(before)}(0|[1-9][0-9]{{0,8}}){re.escape(after.partition(':')[0])}", name)
        if later and int(later[1]) > int(numbers[2]):
            return int(later[1]) - int(numbers[1]) + 1
    which = "several of these members" if found else "none of these members"
    raise AddressError(
        f"this machine is called {host_name}, which is {which} ({', '.join(founders.values())}): give the node's id "
        "in place of auto"
    )


def _first_label(host: str) -> str:
    """`kv-0` of `kv-0.kv.default.svc`. An IP address stays whole."""
    return host if re.fullmatch(r"[0-9.]+|\[.*", host) else host.partition(".")[0].lower()


def has_to_join(
    member: int,
    known: Identity | None,
    founders: Mapping[int, str],
    tls: Connector | None = None,
    transport: str = BUILTIN,
) -> bool:
    """Whether the node has to join a running cluster, as with `--join`, instead of starting as a founding member.
    `known` is the identity in its directory, or None if the directory is new. `tls`: how to connect to members."""
    if member not in founders or known is not None:
        return member not in founders or not known or not known.members
    cluster = Cluster(founders.values(), AGAIN_S, access_of_newcomer(tls, transport))
    try:
        status = cluster.leader(time.monotonic() + AGAIN_S).status
    except NotApplied:
        # The cluster may be electing a leader. It has run already if a member knows the cluster's id. Of several such
        # members, the one with the longest log knows best who is a member.
        answers = [each.status for each in cluster.search.members if each.status and each.status.cluster_id]
        if not answers:
            return False
        status = max(answers, key=lambda answer: answer.last_log_index)
    finally:
        cluster.close()
    place = entry_of(member, status) if status else None
    return place is None or bool(place.joined) or place.is_wiped
