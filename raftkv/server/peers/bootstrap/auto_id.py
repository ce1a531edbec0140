"""Finds out which member this machine is, from its host name (`raftkv-node auto`).

All nodes of a Kubernetes StatefulSet have the same arguments, and only their names differ: kv-0, kv-1 and so on. Ids
and founding members follow from these names and the arguments alone, never from a response of the name server: nodes
that see different responses would found different clusters, or take the same id.

A machine with a later number than the founding members joins the running cluster.
"""

import re
from collections.abc import Mapping, Sequence

from raftkv.common.protocol.addresses import RANGE, AddressError, canonical


def find_id(host_name: str, words: Sequence[str], founders: Mapping[int, str]) -> int:
    """Return the id of the member on the machine with this name. `words` are the founding members' addresses as they
    were given on the command line, perhaps with a range (`kv-{0..2}.kv:50051`), and `founders` has the same addresses
    by id. Raises AddressError if the id would not be certain."""
    name = _first_label(host_name)
    found = [id for id, address in founders.items() if _first_label(canonical(address).rpartition(":")[0]) == name]
    if len(found) == 1:
        return found[0]
    if not found and len(words) == 1 and (numbers := RANGE.search(words[0])):
        before = _first_label(words[0][: numbers.start()])
        after = words[0][numbers.end() :].partition(".")[0].lower()
        later = re.fullmatch(f"{re.escape(before)}(0|[1-9][0-9]{{0,8}}){re.escape(after.partition(':')[0])}", name)
        if later and int(later[1]) > int(numbers[2]):
            return int(later[1]) - int(numbers[1]) + 1
    which = "several of these members" if found else "none of these members"
    raise AddressError(
        f"this machine is called {host_name}, which is {which} ({', '.join(founders.values())}): give the node's id "
        "in place of auto"
    )


def find_address(member: int, words: Sequence[str], founders: Mapping[int, str]) -> str:
    """The address of the member that `find_id` has returned for the same words."""
    if member in founders:
        return founders[member]
    return RANGE.sub(lambda numbers: str(int(numbers[1]) + member - 1), words[0], count=1)


def _first_label(host: str) -> str:
    """Return a host name's first label: `kv-0` for `kv-0.kv.default.svc`. An IP address stays whole."""
    return host if re.fullmatch(r"[0-9.]+|\[.*", host) else host.partition(".")[0].lower()
