"""A `RaftCluster` for this repository's tests and benchmarks, whose nodes run as an operator starts them."""

import shutil
import subprocess
import sys
from collections.abc import Iterable, Mapping, Sequence
from pathlib import Path
from typing import Final, Self

from raftkv.client.access.access import make_access
from raftkv.client.client import Client
from raftkv.testing.cluster import RaftCluster, has_all_features, is_settled, write_config
from raftkv.tools.local.calls import LocalMember
from raftkv.tools.local.ports import ReservedPort
from raftkv.tools.local.process import SIGKILL, START_SECONDS, Process, wait_until
from raftkv.version import __version__

NODE: Final = "-c", "import sys; from raftkv.tools.daemon.main import main; sys.exit(main())"
"""Arguments for Python that run a node."""


def tied_to_this_process(command: Sequence[str]) -> list[str]:
    """The command, changed so that its process is killed with this one if util-linux's setpriv is installed."""
    return ["setpriv", "--pdeathsig", "KILL", "--", *command] if shutil.which("setpriv") else [*command]


class StandaloneNode(LocalMember):
    """A node in an interpreter of its own, as an operator starts it."""

    def __init__(self, cluster: StandaloneCluster, node_id: int, address: str, name: str = "") -> None:
        """`name`: of its directory and its files; by default, node-<id>."""
        super().__init__(node_id, address, cluster.directory / (name or f"node-{node_id}"))
        self._cluster = cluster
        self.joins = False
        """Whether it is started with --join."""

    def command(self) -> list[str]:
        cluster = self._cluster
        others = [node for node in cluster.nodes if node is not self]
        running = [node for node in others if node.is_running]
        members = ["--join", *(node.address for node in running or others)] if self.joins else cluster.founders
        return [sys.executable, *cluster.program, *self._arguments(members, cluster.config)]

    def _spawn(self, stdout: int, stderr: int) -> Process:
        self.access = make_access(ca=self._cluster.ca)
        command, cwd = tied_to_this_process(self.command()), self._cluster.directory
        return subprocess.Popen(command, cwd=cwd, stdin=subprocess.DEVNULL, stdout=stdout, stderr=stderr)

    def lose(self, others: Iterable[StandaloneNode]) -> None:
        assert not [*others], "only the nodes of a plain RaftCluster can be cut off"


class StandaloneCluster(RaftCluster):
    """Its nodes have the default settings, and their files stay in a given directory. They start only with `start`. The
    end of a `with` block kills them."""

    _node_type = StandaloneNode
    program: Sequence[str] = NODE
    has_settings = True
    """Whether the members write their common settings into the log. Those of early versions do not."""

    def __init__(
        self,
        directory: Path,
        size: int = 3,
        settings: Mapping[str, object] | None = None,
        addresses: Sequence[str] = (),
    ) -> None:
        """No node runs yet. `settings` are keys and values of config.ini. Without `addresses`, free ports are used."""
        super().__init__(len(addresses) or size)
        directory.mkdir(parents=True, exist_ok=True)
        self.directory = directory
        self.config = directory / "config.ini"
        self.configure(settings or {})
        self._ports = [] if addresses else [ReservedPort() for _ in range(size)]
        for port in self._ports:
            port.release()
        self.founders = [*addresses, *(port.address for port in self._ports)]
        self.nodes = [self._node_type(self, id, address) for id, address in enumerate(self.founders, start=1)]

    def configure(self, settings: Mapping[str, object]) -> None:
        """Change the settings of the nodes that are started from now on. As in a `RaftCluster`, clients need no
        certificate unless the settings say so."""
        if "TLS_CA" in settings and settings.get("TRANSPORT") != "grpcio":
            settings = {"CLIENT_CERTS": "optional", **settings}
        write_config(self.config, settings)

    def __enter__(self) -> Self:
        return self

    def close(self) -> None:
        self.close_clients()
        self.kill()
        for port in self._ports:
            port.close()

    def __getitem__(self, node_id: int) -> StandaloneNode:
        return self.nodes[node_id - 1]

    def start(self, nodes: Iterable[StandaloneNode] = ()) -> None:
        """Start these nodes, by default all that do not run, and wait until they are ready. Members of a new cluster
        that are started together have applied its settings by then, an entry that begins another log file."""
        is_new = not nodes and not any(node.data_dir.exists() for node in self.nodes)
        chosen = list(nodes) or [node for node in self.nodes if not node.is_running]
        for node in chosen:
            node.launch()
        for node in chosen:
            node.wait_ready(120)  # a release that was just unpacked first compiles its modules
        if is_new and self.has_settings:
            wait_until(lambda: all(is_settled(n.status()) for n in chosen), "the settings are applied", START_SECONDS)
            if all(n.status(60).version == __version__ for n in chosen):
                wait_until(lambda: all(has_all_features(n.status(60)) for n in chosen), "the version is recorded", 60)

    def kill(self, nodes: Iterable[StandaloneNode] = ()) -> None:
        """kill -9 for these nodes at the same moment, by default for all."""
        chosen = list(nodes) or self.nodes
        for node in chosen:
            node.send_signal(SIGKILL)
        for node in chosen:
            node.kill()

    def _has_majority(self, node: StandaloneNode) -> bool:
        # `nodes` may include some that are not members. One that does not run may share its address with another.
        return node.is_running

    def find_leader(self) -> StandaloneNode | None:
        return self._find_leader()

    def leader_first(self) -> list[StandaloneNode]:
        """The present leader, and all others. On a busy machine another one may lead a moment later."""
        leader = self.leader()
        return [leader, *[node for node in self.nodes if node is not leader]]

    def followers(self) -> list[StandaloneNode]:
        return self.leader_first()[1:]

    def wait_voter(self, client: Client, node: StandaloneNode, seconds: float = 30.0) -> None:
        what = f"node {node.id} is a voter"
        wait_until(lambda: any(m.id == node.id and not m.is_learner for m in client.members()), what, seconds)

    def wait_caught_up(self, seconds: float = 20.0) -> int:
        """Wait until every node has applied the whole log of the leader. Returns the last index."""

        def index_of_all() -> int | None:
            replies = [node.status() for node in self.nodes]
            indexes = {i for r in replies for i in ((r.last_log_index, r.commit_index, r.applied_index) if r else (0,))}
            return indexes.pop() if len(indexes) == 1 else None

        return wait_until(index_of_all, "all nodes have applied the same log", seconds)
