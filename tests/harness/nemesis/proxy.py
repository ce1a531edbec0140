"""A TCP proxy for each ordered pair of nodes, for systems without namespaces.

Node `a` reaches node `b` through a port of this pair, so the proxy knows both ends of a connection: data from `a`
travels on the link (a, b), data to it on (b, a). A cut link holds data back until it works again, as TCP would do with
retransmissions; a slow or thin link delays each piece. Nothing can be lost or duplicated, which takes packets
(`switch.py`).

All nodes have the same list of real addresses, since they compare it. `node_program.py` redirects the connections in
the node's process.
"""

import asyncio
import contextlib
import json
import random
import socket
import struct
import sys
import time
from collections.abc import Mapping, Sequence
from typing import Final

from tests.harness.nemesis.network import Keeper, Links, Pair, all_pairs, say
from tests.harness.nemesis.node_program import PROGRAM, PROXIES
from tests.support.processes import ROOT, Cluster, free_addresses

_PIECE_BYTES: Final = 1 << 18
_THIN_PIECE_BYTES: Final = 4096
"""Connections take turns on a thin link, a piece each."""
_LOOK_SECONDS: Final = 0.01
"""How often held data checks whether it may continue."""
_HARD_CLOSE: Final = struct.pack("ii", 1, 0)
"""SO_LINGER without time to linger: close sends an RST."""


class ProxiedNetwork:
    """Proxies between the nodes at `addresses`, on the loopback."""

    name = "loopback, with a proxy for each pair of nodes"
    loses_packets = False

    def __init__(self, size: int, addresses: Sequence[str] = ()) -> None:
        self.addresses = [*addresses] or free_addresses(size)
        targets = dict(enumerate(self.addresses, start=1))
        self._keeper = Keeper([sys.executable, "-m", "tests.harness.nemesis.proxy", json.dumps(targets)], cwd=ROOT)
        self._ports: dict[Pair, int] = {(a, b): port for a, b, port in self._keeper.greeting}
        self.cut = self._keeper.cut
        self.shape = self._keeper.shape
        self.change = self._keeper.change
        self.reset = self._keeper.reset
        self.close = self._keeper.close

    def proxies_of(self, node_id: int) -> dict[str, str]:
        """By address: where this node has to connect to."""
        return {self.addresses[b - 1]: f"127.0.0.1:{port}" for (a, b), port in self._ports.items() if a == node_id}

    def inside(self, host: int) -> list[str]:
        """Words before a node's command that give it the proxies of this host."""
        return ["env", f"{PROXIES}={json.dumps(self.proxies_of(host))}"]

    def connect(self, cluster: Cluster) -> None:
        """Let the cluster's nodes use the proxies."""
        cluster.program = PROGRAM
        cluster.environment["PYTHONPATH"] = str(ROOT)
        cluster.launcher = lambda node: self.inside(node.id)


# ---- the proxies' own process ----------------------------------------------------------------------------------------


class Proxies:
    """All proxies, in one event loop."""

    def __init__(self) -> None:
        self._links = Links()
        self._connections: dict[Pair, set[asyncio.StreamWriter]] = {}
        self._tasks: set[asyncio.Task[None]] = set()

    async def serve(self, targets: Mapping[int, str]) -> None:
        """Run until there are no more commands."""
        ports = [(a, b, await self._listen((a, b), targets[b])) for a, b in all_pairs(targets)]
        commands = asyncio.StreamReader()
        await asyncio.get_running_loop().connect_read_pipe(lambda: asyncio.StreamReaderProtocol(commands), sys.stdin)
        say(ports, sys.stdout)
        while line := await commands.readline():
            for a, b in self._links.obey(line.decode()):
                self._reset((a, b))
                self._reset((b, a))
            say("ok", sys.stdout)

    async def _listen(self, pair: Pair, target: str) -> int:
        async def accept(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
            await self._connect(pair, target, reader, writer)

        server = await asyncio.start_server(accept, "127.0.0.1", 0)
        port = server.sockets[0].getsockname()[1]
        assert isinstance(port, int)
        return port

    def _reset(self, pair: Pair) -> None:
        for writer in self._connections.get(pair, set()):
            _close_hard(writer)

    async def _connect(self, pair: Pair, target: str, from_a: asyncio.StreamReader, to_a: asyncio.StreamWriter) -> None:
        host, _, port = target.rpartition(":")
        back = (pair[1], pair[0])
        await self._pass(pair, time.monotonic() + self._links[pair].delay + self._links[back].delay)  # TCP's handshake
        try:
            from_b, to_b = await asyncio.open_connection(host, int(port))
        except OSError:
            _close_hard(to_a)
            return
        writers = self._connections.setdefault(pair, set())
        writers |= {to_a, to_b}
        await asyncio.gather(self._pump(pair, from_a, to_b), self._pump(back, from_b, to_a))
        writers -= {to_a, to_b}

    async def _pump(self, pair: Pair, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        """Forward data in one direction until either end is closed."""
        under_way: asyncio.Queue[tuple[float, bytes]] = asyncio.Queue()
        delivery = asyncio.ensure_future(self._deliver(pair, under_way, writer))
        with contextlib.suppress(OSError):
            while piece := await reader.read(_THIN_PIECE_BYTES if self._links[pair].rate else _PIECE_BYTES):
                await self._pass(pair, self._links.occupy(pair, len(piece), time.monotonic()))
                under_way.put_nowait((self._arrival(pair), piece))
                await writer.drain()
        under_way.put_nowait((self._arrival(pair), b""))
        await delivery

    def _arrival(self, pair: Pair) -> float:
        link = self._links[pair]
        return time.monotonic() + link.delay + random.random() * link.jitter

    async def _deliver(
        self, pair: Pair, under_way: asyncio.Queue[tuple[float, bytes]], writer: asyncio.StreamWriter
    ) -> None:
        while True:
            arrival, piece = await under_way.get()
            await self._pass(pair, arrival)
            if not piece or writer.is_closing():
                return _close_hard(writer)
            writer.write(piece)

    async def _pass(self, pair: Pair, not_before: float) -> None:
        if (wait := not_before - time.monotonic()) > 0:
            await asyncio.sleep(wait)
        while self._links[pair].cut:
            await asyncio.sleep(_LOOK_SECONDS)


def _close_hard(writer: asyncio.StreamWriter) -> None:
    sock: socket.socket | None = writer.get_extra_info("socket")
    if sock is not None:
        with contextlib.suppress(OSError):
            sock.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, _HARD_CLOSE)
    writer.transport.abort()


def main(words: Sequence[str]) -> None:
    targets = {int(node_id): address for node_id, address in json.loads(words[0]).items()}
    asyncio.run(Proxies().serve(targets))


if __name__ == "__main__":
    main(sys.argv[1:])
