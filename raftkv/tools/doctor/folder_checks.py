"""Compares the machines in the folder of `raftkv setup` with the cluster's members: for DOCTOR, `init` and `apply`."""

import json
from collections.abc import Iterator, Mapping
from contextlib import suppress
from typing import Any

from raftkv.client.access.layout import DESCRIPTION, KUBERNETES, member_holder
from raftkv.client.errors import Error
from raftkv.client.internal import call_leader
from raftkv.common.protocol.addresses import canonical
from raftkv.common.system.text_file import read_limited
from raftkv.tools.doctor.profiles import admin_folder
from raftkv.tools.doctor.report import Finding
from raftkv.tools.doctor.view import ExaminedCluster
from raftkv.wire.raft_pb2 import FoundReply, FoundRequest


def check_folder(view: ExaminedCluster) -> Iterator[Finding]:
    if (admin := admin_folder(view)) is None or view.leader is None:
        return
    try:
        description = json.loads(read_limited(admin / DESCRIPTION))
        recorded = description["cluster_id"]
        running = view.leader.reply.cluster_id.hex()
        if recorded and recorded != running:
            problem = f"the members run cluster {running[:8]}, but the folder records cluster {recorded[:8]}"
            yield Finding.of("folder", problem, "After a recovery, run `raftkv init`, which records the new id.")
        yield from differences(description, peer_addresses(view))
    except OSError, ValueError, TypeError, KeyError, RecursionError:
        problem = f"{admin / DESCRIPTION} can't be read"
        yield Finding.of("not_checked", problem, "Restore it from your copy of the folder.")


def peer_addresses(view: ExaminedCluster) -> dict[int, str]:
    """Return each member's peer address by id, or an empty text where the leader does not report it.

    This needs a separate call, since the status that clients get has no peer addresses.
    """
    told: dict[int, str] = {}
    if view.client is not None and view.leader is not None:
        with suppress(Error):
            reply = FoundReply.FromString(call_leader(view.client, "Found", FoundRequest()))
            told = {each.id: each.address for each in reply.status.members}
    return {each.id: told.get(each.id, "") for each in view.newest.reply.members}


def differences(description: Mapping[str, Any], members: Mapping[int, str]) -> Iterator[Finding]:
    """Yield a finding for each difference between the folder's machines and the cluster's members.

    `description` is the parsed cluster.json, and `members` is the result of `peer_addresses`.
    """
    machines, removed = ({each["id"]: each for each in description[key]} for key in ("members", "removed"))
    valid = {each["holder"] for each in description.get("issued", ()) if not each["revoked_at"]}
    has_pods = description["form"] == KUBERNETES
    for id in sorted({*machines, *removed, *members}):
        machine = machines.get(id) or removed.get(id) or {}
        address = members.get(id)
        name = machine.get("name")
        expected = machine.get("peer_address", "")
        if not machine:
            problem = f"member {id} is not in the folder, so its certificates are not renewed"
            fix = f"Use the latest copy of the folder, or run `MEMBER REMOVE {id}`."
        elif address and not has_pods and canonical(address) != canonical(expected):
            problem = f"member {id} is at {address}, but the folder has it at {expected}"
            fix = "Use the latest copy of the folder, or follow the steps of `raftkv setup DIR --move OLD NEW`."
        elif id in machines and address is None:
            problem = f"{name} is in the folder but is not a member, and its certificates give access to all data"
            fix = f"Add it with `MEMBER ADD {id}={expected}`."
            if not has_pods:
                fix += f" If it is lost, revoke them with `raftkv setup DIR --remove {name}`."
        elif id not in machines and address is not None:
            problem = f"{name} is removed from the folder, but is still member {id}"
            fix = f"Run `MEMBER REMOVE {id}`, or put it back into the folder with `raftkv setup DIR --add {name}`."
        elif id not in machines and member_holder(id) in valid:
            problem = f"the certificates of the former member {id} ({name}) still give access to all data"
            fix = f"Revoke them with `raftkv setup DIR --remove {id}`."
        else:
            continue
        yield Finding.of("folder", problem, fix, [id])
