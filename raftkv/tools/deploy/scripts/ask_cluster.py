#!/usr/bin/env python3
"""Asks the cluster for raftkv-machine and install.sh, which run this file with the node's Python.

    ask_cluster.py survey ID   prints the fields of `Survey` in one line
    ask_cluster.py port        prints the node's address for clients if it refuses them; needs the node's environment
    ask_cluster.py version     prints the cluster's version of the state machine, or 0 if that is not known

The installed raftkv may be older or newer than this file, which therefore imports only the standard library.
"""

from __future__ import annotations

import json
import os
import socket
import subprocess
import sys
from collections.abc import Mapping, Sequence, Set
from typing import Any, NamedTuple

PROFILE = "/etc/raftkv/backup"
TIMEOUT_S = 5
Row = Mapping[str, Any]


class Survey(NamedTuple):
    """The state of the cluster, as far as it matters for starting or stopping this member."""

    serves: bool
    is_member: bool
    applied: int
    """This member's applied index."""
    committed: int
    is_needed: bool
    """Whether the cluster serves now, but would not without this member."""
    awaited: str
    """If this member is needed: the ids of the absent voters whose return would let the cluster serve without it. A
    cluster of one or two voters has none."""

    def __str__(self) -> str:
        return " ".join(str(each).lower() for each in self)


class RestartRisk(NamedTuple):
    """What restarting one member would cost a cluster that serves."""

    causes_outage: bool
    awaited: list[int]
    """The absent voters whose return would avoid the outage. The restart is refused unless this is empty."""


def restart_risk(member: int, voters: Set[int], voting: Set[int]) -> RestartRisk:
    """Judge a restart, for both raftkv-machine and `raftkv apply`. `voting` has the voters that can vote now."""
    causes_outage = member in voting and len(voting) - 1 <= len(voters) // 2
    is_avoidable = causes_outage and len(voters) > 2
    return RestartRisk(causes_outage, sorted(voters - voting) if is_avoidable else [])


def survey(own_id: int, statuses: Sequence[Row], members: Sequence[Row]) -> Survey:
    """Summarize the responses to STATUS and MEMBER LIST. If `members` is empty, all members count as voters."""
    leader = next((row for row in statuses if row["serving"]), None)
    own = next((row for row in statuses if row["id"] == own_id), None)
    voters = {row["id"] for row in members or statuses if not row.get("is_learner")}
    voting = voters & {row["id"] for row in statuses if _votes(row)} - {row["id"] for row in members if row["is_wiped"]}
    risk = restart_risk(own_id, voters, voting if leader else set())
    return Survey(
        serves=leader is not None,
        is_member=own is not None,
        applied=own["applied_index"] if own else 0,
        committed=leader["commit_index"] if leader else 0,
        is_needed=risk.causes_outage,
        awaited=" ".join(map(str, risk.awaited)),
    )


def _votes(status: Row) -> bool:
    # For a moment, the others still count a member that has stopped as seen.
    is_seen = status["seen_by"] and status["error"] != "connection refused"
    return bool(status["leader_id"] or is_seen) and not status["lacks_vote"]


def _ask(*command: str) -> list[Row]:
    """Run a command of the client, and return its rows, or an empty list if it fails.

    The RAFTKV_ variables are removed, since the client would take the node's settings for its own.
    """
    words = [sys.executable, "-m", "raftkv", "--profile", PROFILE, "--json", "--timeout", str(TIMEOUT_S), *command]
    environment = {name: value for name, value in os.environ.items() if not name.startswith("RAFTKV_")}
    try:
        done = subprocess.run(words, env=environment, stdout=subprocess.PIPE, timeout=5 * TIMEOUT_S, check=False)
        return [row for row in json.loads(done.stdout)["value"] if row["id"]]
    except (OSError, subprocess.TimeoutExpired, ValueError, KeyError):
        return []


def refusing_address(environment: Mapping[str, str]) -> str:
    """Return an advertised address for clients that refuses connections, or an empty text.

    An address is not tried if the node listens on it, or on all addresses at its port: behind NAT, a machine may not
    reach its own address.
    """
    advertised, listened = (
        [word.rpartition("://")[2] for word in environment.get(f"RAFTKV_CLIENT_{key}", "").replace(",", " ").split()]
        for key in ("ADVERTISE", "LISTEN")
    )
    for address in advertised:
        host, _, port = address.rpartition(":")
        if port.isdigit() and not any(f"{each}:{port}" in listened for each in (host, "", "0.0.0.0", "[::]")):
            try:
                socket.create_connection((host.strip("[]"), int(port)), TIMEOUT_S).close()
            except ConnectionRefusedError:
                return address
            except OSError:
                continue  # only a refusal proves that nothing listens there
    return ""


def main(verb: str, own_id: str = "") -> None:
    """Print the result of `survey`, `port` or `version`."""
    if verb == "port":
        print(refusing_address(os.environ))
    elif verb == "version":
        print(max((row.get("state_version", 0) for row in _ask("STATUS")), default=0))
    else:
        statuses = _ask("STATUS")
        print(survey(int(own_id), statuses, _ask("MEMBER", "LIST") if any(row["serving"] for row in statuses) else []))


if __name__ == "__main__":
    main(*sys.argv[1:])
