"""Three members with TLS between them, on the nemesis's network. Both systems get the same command line."""

import signal
import socket
import sys
import time
from collections.abc import Sequence
from contextlib import suppress
from pathlib import Path
from typing import Final

from benchmarks.clusters import MEMBERS, Etcd, end, spawn
from raftkv.tools.local.process import START_SECONDS
from tests.harness.nemesis.network import Link, all_pairs
from tests.harness.nemesis.proxy import ProxiedNetwork
from tests.harness.nemesis.switch import SwitchedNetwork
from tests.support.certificates import Authority

_CLIENT_PORT: Final = 2379
_POLL_S: Final = 0.005


def raftkv_etcd(package: Path) -> list[object]:
    """The command `raftkv-etcd` of the raftkv in this directory."""
    main = "from raftkv.tools.etcd.main import main; sys.exit(main())"
    return [sys.executable, "-c", f"import sys; sys.path.insert(0, {str(package)!r}); {main}"]


class DistantCluster(Etcd):
    """Members are counted from 0. Clients are close to each of them."""

    def __init__(self, directory: Path, program: Sequence[object], network: SwitchedNetwork | ProxiedNetwork) -> None:
        super().__init__(directory, Path())
        self._words, self._network = program, network
        hosts = [address.rpartition(":")[0] for address in network.addresses]
        if isinstance(network, SwitchedNetwork):
            self.addresses = [f"{host}:{_CLIENT_PORT}" for host in hosts]
            self._peers = network.addresses
        else:  # all links are alike, so one proxy in front of each member will do
            self._peers = [network.proxies_of((i + 1) % MEMBERS + 1)[own] for i, own in enumerate(network.addresses)]
        self._authority = Authority(directory)
        self._files = self._authority.issue("member", tuple(set(hosts)))
        self.set_round_trip(0.0)

    def set_round_trip(self, seconds: float) -> None:
        self._network.shape(all_pairs(range(1, MEMBERS + 1)), Link(delay=seconds / 2))

    def _command(self, member: int) -> list[object]:
        client = f"http://{self.addresses[member]}"
        options = {
            "name": f"member{member}",
            "data-dir": self.directory / f"member-{member}",
            "listen-client-urls": client,
            "advertise-client-urls": client,
            "listen-peer-urls": f"https://{self._network.addresses[member]}",
            "initial-advertise-peer-urls": f"https://{self._peers[member]}",
            "initial-cluster": ",".join(f"member{i}=https://{address}" for i, address in enumerate(self._peers)),
            "peer-cert-file": self._files.cert,
            "peer-key-file": self._files.key,
            "peer-trusted-ca-file": self._authority.ca,
            "peer-client-cert-auth": "true",
        }
        inside = self._network.inside(member + 1) if isinstance(self._network, SwitchedNetwork) else []
        return [*inside, *self._words, *(f"--{name}={text}" for name, text in options.items())]

    def launch(self, member: int) -> None:
        self._processes[member] = spawn(self._command(member), self.directory / f"member-{member}.log")

    def wait_until_listening(self, member: int, for_clients: bool = False) -> None:
        """Wait until the member's process accepts the connections of its peers, or those of clients."""
        host, _, port = (self.addresses if for_clients else self._network.addresses)[member].rpartition(":")
        deadline = time.monotonic() + START_SECONDS
        while time.monotonic() < deadline:
            with suppress(ConnectionError), socket.create_connection((host, int(port))):
                return
            time.sleep(_POLL_S)
        raise RuntimeError(f"the member does not listen within {START_SECONDS:g} s")

    def kill_one(self, member: int) -> None:
        end(self._processes.pop(member))

    def pause(self, member: int) -> None:
        self._processes[member].send_signal(signal.SIGSTOP)

    def resume(self, member: int) -> None:
        self._processes[member].send_signal(signal.SIGCONT)
