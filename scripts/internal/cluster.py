"""The cluster on this machine that start_cluster.sh, stop_cluster.sh and node.sh control.

A cluster of five nodes lives in data/cluster-5 (on another port than the default, in data/cluster-5-52100). Each node
has a data directory `node-1`, a log `node-1.log` and a pid file `node-1.pid`. `data/current` links to the cluster that
was started last. Clusters of different sizes or ports have different data, and only one runs at a time.

A pid alone proves nothing, since the kernel uses it again. A node runs if the process with its pid has the node's data
directory on its command line; no other process ever gets a signal.

Only one command runs at a time (a lock on data/lock), and each can be repeated.

`down` runs without packages and on Python 3.10, to stop the nodes of a clone that was updated while they ran.
"""

import quietly  # before the rest

# isort: split
import argparse
import contextlib
import fcntl
import os
import re
import signal
import subprocess
import sys
from collections.abc import Iterator, Sequence
from typing import TYPE_CHECKING, Final

from local_nodes import (
    CURRENT,
    DATA,
    DEFAULT_BASE_PORT,
    ROOT,
    STOP_SECONDS,
    Cluster,
    Failure,
    Node,
    addresses,
    clusters,
    ctrl_c_waits,
    current_cluster,
    last_cluster,
    names,
    say,
    wait_for,
)

if TYPE_CHECKING:
    from raftkv.client.client import Client, ClusterMember

LEADER_SECONDS: Final = 5.0
"""How long all nodes may take to follow the leader."""


class NotStarted(Failure):
    """These nodes have ended."""

    def __init__(self, text: str, nodes: Sequence[Node]) -> None:
        super().__init__(text)
        self.nodes = nodes


# ---- Starting --------------------------------------------------------------------------------------------------------


def up(size: int, has_tls: bool) -> None:
    """start_cluster.sh: start the nodes that do not run, and wait until a leader serves."""
    seconds = start_seconds()
    last = last_cluster()
    cluster = Cluster(size, base_port(last, size))
    for other in clusters():
        if other != cluster and (running := other.running()):
            missing = (
                f"; scripts/start_cluster.sh {other.size} starts its other nodes" if len(running) < other.size else ""
            )
            raise Failure(
                f"a cluster of {other.size} on port {other.base_port} is running ({names(running)}): "
                f"stop it first with scripts/stop_cluster.sh{missing}"
            )
    if last and last != cluster:
        new, old = (c.directory.relative_to(ROOT) for c in (cluster, last))
        what = "going on with the cluster" if cluster.directory.exists() else "starting a new, empty cluster"
        say(f"{what} in {new} (the last one was {old})")
    if has_tls and cluster.ca is None and cluster.directory.exists():
        where = cluster.directory.relative_to(ROOT)
        raise Failure(f"the cluster in {where} has no TLS: choose another size, or BACKUP its data and delete it")
    cluster.directory.mkdir(parents=True, exist_ok=True)
    if has_tls and cluster.ca is None:
        from raftkv.tools.local.certificates import make_certificate

        make_certificate(cluster.directory)
    CURRENT.unlink(missing_ok=True)
    CURRENT.symlink_to(cluster.directory.name)
    missing = [node for node in cluster.nodes if not node.is_running]
    if missing:
        members = start_members(cluster, missing, seconds)
    else:
        say(f"all {size} nodes are running already")
        members = wait_for_leader(cluster, seconds)
    # Only the running cluster knows which nodes were removed and added again.
    leave_out([node for node in cluster.nodes if node.id not in members], missing)
    outside = nodes_outside(cluster, seconds)
    trust = [] if cluster.ca is None else ["--cacert", str(CURRENT.relative_to(ROOT) / cluster.ca.name)]
    table = [sys.executable, str(ROOT / "client.py"), *addresses(cluster), *trust, "-c", "STATUS"]
    if subprocess.run(table, cwd=ROOT, check=False).returncode != 0:
        raise Failure("a leader serves, but the table of the nodes could not be had")
    if outside:
        raise Failure(f"{names(outside)} cannot take part in the cluster; the logs say why: {cluster.directory}")
    say(f"watch them: http{'s' if trust else ''}://{cluster.nodes[0].address}/")
    say(" ".join(["talk to them: .venv/bin/python client.py", cluster.nodes[0].address, *trust]))


def start_members(cluster: Cluster, nodes: Sequence[Node], seconds: float) -> dict[int, "ClusterMember"]:
    """`start` and `wait_for_leader`. A node that was removed from the cluster may refuse to start."""
    try:
        start(nodes, seconds)
    except NotStarted as failure:
        if len(cluster.running()) <= cluster.size // 2:
            raise
        members = wait_for_leader(cluster, seconds)
        if any(node.id in members for node in failure.nodes):
            raise
        return members
    return wait_for_leader(cluster, seconds)


def start(nodes: Sequence[Node], seconds: float) -> None:
    """Start these nodes and wait until each is ready. Prints the last line of one that is not; raises Failure."""
    say(f"starting {names(nodes)}")
    with ctrl_c_waits():
        for node in nodes:
            node.launch()
    wait_for(lambda: all(node.is_ready or not node.is_running for node in nodes), seconds)
    missing = [node for node in nodes if not node.is_ready]
    late = [node for node in missing if node.is_running]
    stopped = [node for node in missing if node not in late]
    hint = ""
    for node in missing:
        what = f"is not ready after {seconds:g} s" if node in late else "has stopped"
        say(f"node {node.id} {what}: {node.last_line}")
        if "another process uses it" in node.last_line:
            hint = "; for a cluster on other ports, see RAFTKV_BASE_PORT in scripts/start_cluster.sh --help"
    if stopped:
        raise NotStarted(f"{names(stopped)} did not start; the whole log: {stopped[0].log_file}{hint}", stopped)
    if late:
        verbs = "is not ready yet, and goes on" if len(late) == 1 else "are not ready yet, and go on"
        raise Failure(f"{names(late)} {verbs}; see RAFTKV_START_SECONDS in scripts/start_cluster.sh --help")


def leave_out(removed: Sequence[Node], started: Sequence[Node]) -> None:
    """Stop the removed nodes that have just been started, and print what can be done about each."""
    stop([node for node in removed if node in started])
    for node in removed:
        what = f"scripts/node.sh kill {node.id} stops it" if node.is_running else "it does not run, its data stay"
        undo = f"MEMBER ADD {node.id}={node.address} takes it back"
        say(f"node {node.id} is no member of the cluster any more: {what} ({undo})")


def wait_for_leader(cluster: Cluster, seconds: float) -> dict[int, "ClusterMember"]:
    """Wait until a linearizable read succeeds, which needs a leader that has committed. Returns the members by id."""
    from raftkv import Error  # only here, since the commands without a client do not need it

    say("waiting until a leader serves")
    with client_of(cluster, seconds) as client:
        try:
            client.get("a key that need not exist")
        except Error as error:
            if error.code != "PERMISSION_DENIED":
                raise
            # The user may not read this key. But every user may ask for the status.
            if not wait_for(lambda: any(row.serving for row in client.status()), seconds):
                raise Failure(f"no leader serves after {seconds:g} s; the logs: {cluster.directory}") from None
        return {member.id: member for member in client.members()}


def nodes_outside(cluster: Cluster, seconds: float) -> list[Node]:
    """The members that follow no leader, such as one with data of another cluster, or that have lost their data. Paused
    nodes are not among them."""
    with client_of(cluster, seconds) as client:

        def found() -> list[Node]:
            outside = {row.id for row in client.status() if not row.leader_id}
            outside |= {member.id for member in client.members() if member.is_wiped}
            return [node for node in cluster.nodes if node.id in outside and not node.is_paused]

        return [] if wait_for(lambda: not found(), LEADER_SECONDS) else found()


@contextlib.contextmanager
def client_of(cluster: Cluster, seconds: float) -> Iterator["Client"]:
    """A client whose errors are raised as Failure."""
    from raftkv import Client, Error  # as above
    from raftkv.tools.console.arguments import Parser, access_in, add_access

    parser = Parser()
    add_access(parser)
    access = access_in(parser.parse_args([]), os.environ, lambda user: "")
    access["ca"] = access["ca"] or cluster.ca
    try:
        with Client(addresses(cluster), timeout=seconds, **access) as client:
            yield client
    except Error as e:
        if e.code == "UNAUTHENTICATED":
            raise Failure(f"the nodes run; to wait for a leader, set RAFTKV_USER and RAFTKV_PASSWORD: {e}") from None
        paused = [node for node in cluster.nodes if node.is_paused]
        hint = f"{names(paused)} paused (scripts/node.sh resume <id>)" if paused else f"the logs: {cluster.directory}"
        raise Failure(f"no leader serves after {seconds:g} s: {e}; {hint}") from None


def base_port(last: Cluster | None, size: int) -> int:
    """The first node's port: RAFTKV_BASE_PORT, otherwise that of the last cluster if its size is the same."""
    otherwise = last.base_port if last and last.size == size else DEFAULT_BASE_PORT
    text = os.environ.get("RAFTKV_BASE_PORT", str(otherwise))
    if not re.fullmatch("[0-9]{1,5}", text) or not 1 <= int(text) <= 65536 - size:
        raise Failure(f"RAFTKV_BASE_PORT must be a port with {size - 1} more after it, not {text!r}")
    return int(text)


def start_seconds() -> float:
    """The limit for the nodes to be ready, and for a leader to serve: 30 s, or RAFTKV_START_SECONDS."""
    text = os.environ.get("RAFTKV_START_SECONDS", "30")
    if not re.fullmatch(r"[0-9]{1,6}(\.[0-9]{1,6})?", text) or float(text) == 0:
        raise Failure(f"RAFTKV_START_SECONDS must be a number of seconds such as 30 or 0.5, not {text!r}")
    return float(text)


# ---- Stopping, and one node ------------------------------------------------------------------------------------------


def down() -> None:
    """stop_cluster.sh: stop every node that was started here, also a paused one."""
    running = [node for cluster in clusters() for node in cluster.running()]
    if not running:
        say("no node is running")
        return
    stop(running)
    say(f"stopped {names(running)}")


def stop(running: Sequence[Node]) -> None:
    """Stop these nodes, with kill -9 if necessary."""
    for node in running:
        node.resume()
        node.send_signal(signal.SIGTERM)
    if not wait_for(lambda: all(not node.is_running for node in running), STOP_SECONDS):
        late = [node for node in running if node.is_running]
        say(f"{names(late)} did not stop within {STOP_SECONDS:g} s: killed")
        for node in late:
            node.kill()
    for node in running:
        node.pid_file.unlink(missing_ok=True)


def one_node(command: str, node_id: int) -> None:
    """node.sh: do `command` to the node, or print that it is done already."""
    cluster = current_cluster()
    if not 1 <= node_id <= cluster.size:
        raise Failure(f"there is no node {node_id}: the cluster has {names(cluster.nodes)}")
    node = cluster.nodes[node_id - 1]
    if not node.is_running and command in ("pause", "resume"):
        raise Failure(f"node {node_id} is not running: scripts/node.sh start {node_id} starts it")
    if command == "start":
        if not node.is_running:
            start([node], start_seconds())
        say(f"node {node_id} is running on {node.address}" + (", and paused" if node.is_paused else ""))
    elif command == "kill":
        was_dead = not node.is_running
        node.kill()
        say(f"node {node_id} was dead already" if was_dead else f"node {node_id} is dead")
    elif command == "stop":
        was_running = node.is_running
        stop([node])
        say(f"stopped node {node_id}" if was_running else f"node {node_id} was not running")
    elif command == "pause":
        node.pause()
        say(f"node {node_id} is paused")
    else:
        node.resume()
        say(f"node {node_id} goes on")


# ---- The commands ----------------------------------------------------------------------------------------------------


@contextlib.contextmanager
def alone() -> Iterator[None]:
    """Wait while another of these commands runs."""
    DATA.mkdir(exist_ok=True)
    with (DATA / "lock").open("w") as lock:
        try:
            fcntl.flock(lock, fcntl.LOCK_EX | fcntl.LOCK_NB)
        except BlockingIOError:
            say("another of these commands is at work: waiting for it")
            fcntl.flock(lock, fcntl.LOCK_EX)
        yield


def main() -> int:
    parser = argparse.ArgumentParser(description="What start_cluster.sh, stop_cluster.sh and node.sh call.")
    parser.add_argument("command", choices=["up", "down", "stop", "kill", "pause", "resume", "start"])
    parser.add_argument("--tls", action="store_true", help="for up: a new cluster gets a certificate")
    parser.add_argument("number", nargs="?", type=int, help="of the nodes for up, the node's id for the others")
    arguments = parser.parse_args()
    program = {"up": "start_cluster.sh", "down": "stop_cluster.sh"}.get(arguments.command, "node.sh")
    try:
        quietly.from_now_on_raise()
        with alone():
            if arguments.command == "up":
                up(arguments.number, arguments.tls)
            elif arguments.command == "down":
                down()
            else:
                one_node(arguments.command, arguments.number)
    except Failure as e:
        say(f"{program}: {e}")
        return 1
    except OSError as e:
        say(f"{program}: {e.filename or DATA}: {e.strerror or e}")
        return 1
    except KeyboardInterrupt:
        say(f"{program}: interrupted; nodes that were started go on (scripts/stop_cluster.sh stops them)")
        return 130
    return 0


if __name__ == "__main__":
    sys.exit(main())
