"""Lasting conditions: distance, a thin or lossy link, slow syncs and a quota of CPU time, on all members.

Unlike faults they never end: faults happen on top of them, and the cluster has to make progress under them.
"""

import json
import math
import shutil
from collections.abc import Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Final, Self

from raftkv.client.access.layout import PROFILE_ADDRESSES
from tests.harness.nemesis.application import Application
from tests.harness.nemesis.network import Link, Network, all_pairs
from tests.harness.nemesis.node_program import MACHINE, PROGRAM
from tests.support.certificates import Authority
from tests.support.processes import ROOT, Cluster

USUAL: Final = {"rtt": 200.0, "rate": 3.0, "loss": 1.0, "sync": 250.0, "quota": 20.0}
"""The value of each condition that is named without one."""
_JITTER: Final = 0.1
"""As a share of the delay."""
_SEGMENT_BYTES: Final = 1448


@dataclass(frozen=True, slots=True)
class Conditions:
    """In the units of the command line; 0: the condition is off."""

    rtt: float = 0.0
    """The round trip between members, ms."""
    rate: float = 0.0
    """Of each link between members, Mbit/s."""
    loss: float = 0.0
    """Percent of their packets."""
    sync: float = 0.0
    """The duration of each sync, ms."""
    quota: float = 0.0
    """Percent of one processor, for each member."""

    @classmethod
    def parse(cls, words: Sequence[str]) -> Self:
        """From words like `rtt=300` and `sync`; no word means all conditions. Raises ValueError."""
        values = {}
        for word in words or USUAL:
            name, _, value = word.partition("=")
            if name not in USUAL:
                raise ValueError(f"{name} is none of {', '.join(USUAL)}")
            values[name] = float(value or USUAL[name])
            if not 0 < values[name] < math.inf:
                raise ValueError(f"{name} must be more than 0")
        return cls(**values)

    def __str__(self) -> str:
        return " ".join(f"{name}={value:g}" for name in USUAL if (value := getattr(self, name)))

    def __bool__(self) -> bool:
        return bool(str(self))

    @property
    def link(self) -> Link:
        delay = self.rtt / 2000
        return Link(delay=delay, jitter=delay * _JITTER, loss=self.loss / 100, rate=self.rate * 1e6 / 8)

    @property
    def step_seconds(self) -> float:
        """A round trip and a sync: the least that a write takes."""
        return (self.rtt + self.sync) / 1000

    def seconds_to_send(self, size: int) -> float:
        """How long TCP needs for so many bytes. Under loss it sends about 1/sqrt(loss) segments in a round trip."""
        link = self.link
        under_loss = size / _SEGMENT_BYTES * math.sqrt(link.loss) * 2 * link.delay
        return max(under_loss, size / link.rate if link.rate else 0.0)

    def impose(self, cluster: Cluster, network: Network) -> None:
        """Replace the conditions of a cluster that `prepare` has been called for."""
        network.shape(all_pairs(node.id for node in cluster.nodes), self.link)
        self._write(Path(cluster.environment[MACHINE]))

    def _write(self, machine: Path) -> None:
        with machine.open("r+" if machine.exists() else "w") as file:  # in place: the nodes keep it open
            file.write(json.dumps({"sync": self.sync / 1000, "quota": self.quota / 100}).ljust(100))


def prepare(cluster: Cluster, on_grpcio: bool) -> dict[str, object]:
    """Let the cluster's nodes obey `Conditions.impose`. Returns the settings for TLS between them. On grpcio, clients
    need certificates too, so the cluster's directory becomes their profile."""
    machine = cluster.directory / "machine.json"
    Conditions()._write(machine)
    cluster.program = PROGRAM
    cluster.environment |= {MACHINE: str(machine), "PYTHONPATH": str(ROOT)}
    authority = Authority(cluster.directory)
    files = authority.issue("member", tuple({address.rpartition(":")[0] for address in cluster.addresses}))
    if not on_grpcio:
        return {"PEER_TLS_CERT": files.cert, "PEER_TLS_KEY": files.key, "PEER_TLS_CA": authority.ca}
    application = Application(cluster.addresses, cluster.directory)
    for source, target in zip((authority.ca, *authority.issue("user", ())), application.tls_files, strict=True):
        shutil.copy(source, target)
    (cluster.directory / PROFILE_ADDRESSES).write_text("\n".join(cluster.addresses))
    cluster.ca, cert, key = application.tls_files
    cluster.identity = {"cert": cert, "key": key}
    return {"TLS_CERT": files.cert, "TLS_KEY": files.key, "TLS_CA": authority.ca, "CLIENT_CERTS": "required"}
