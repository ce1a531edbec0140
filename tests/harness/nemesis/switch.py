"""A network switch in user space: it can delay and drop each packet between the nodes.

Each node lives in a network namespace with one TUN device: what the node sends can be read from a file descriptor as IP
packets, and packets written there reach the node. A small process holds all the descriptors, and one more for the
clients. It forwards each packet at once, later or never, as its link says. So the nodes' TCP meets a really bad
network: silence, retransmissions, duplicates, half-open connections. To reset a connection, the switch responds to its
packets with an RST for a moment.

The devices offload segmentation: TCP counts in segments of Ethernet's size, but hands over up to 64 KB of them as one
packet, which a switch in Python can keep up with. Each packet begins with a header that says so (virtio_net_hdr).

The kernel could delay and lose packets with nftables and netem, but many kernels lack netem. The addresses are in
10.254.0.0/24, a private network, so that the nodes trust the clients.
"""

import fcntl
import heapq
import itertools
import os
import random
import select
import struct
import sys
import time
from collections.abc import Iterable, Iterator
from contextlib import suppress
from typing import Final

from tests.harness.nemesis.network import Keeper, Link, Links, Pair, say
from tests.harness.nemesis.sandbox import run
from tests.support.processes import ROOT, Cluster

CLIENTS: Final = 254
"""The last byte of the clients' address; a node's is its id."""
_PORT: Final = 50051
_QUEUE_SECONDS: Final = 0.2
"""A thin link drops a packet that would have to wait for longer."""
_RESET_SECONDS: Final = 0.3
_TUNSETIFF: Final = 0x400454CA
_IFF_TUN: Final = 0x0001
_IFF_NO_PI: Final = 0x1000
_IFF_VNET_HDR: Final = 0x4000
_TUNSETOFFLOAD: Final = 0x400454D0
_CHECKSUM_AND_TSO: Final = 0x03
_VNET_BYTES: Final = 10
_TCP: Final = 6
_RST: Final = 0x04
_ACK: Final = 0x10


def _ip(host: int) -> str:
    return f"10.254.0.{host}"


def _namespace(host: int) -> str:
    return f"node-{host}"


class SwitchedNetwork:
    """Namespaces for `size` nodes, and the switch between them. Needs a sandbox."""

    name = "namespaces, with a switch between them"
    loses_packets = True

    def __init__(self, size: int) -> None:
        hosts = {host: _open_tun(f"tun-{host}") for host in [*range(1, size + 1), CLIENTS]}
        for host in hosts:
            _plug_in(host, f"tun-{host}")
        self.addresses = [f"{_ip(host)}:{_PORT}" for host in range(1, size + 1)]
        command = [
            sys.executable,
            "-m",
            "tests.harness.nemesis.switch",
            *(f"{host}={fd}" for host, fd in hosts.items()),
        ]
        self._keeper = Keeper(command, cwd=ROOT, pass_fds=tuple(hosts.values()))
        for fd in hosts.values():
            os.close(fd)
        self.cut = self._keeper.cut
        self.shape = self._keeper.shape
        self.change = self._keeper.change
        self.reset = self._keeper.reset
        self.close = self._keeper.close

    def inside(self, host: int) -> list[str]:
        """Words before a command that run it at this host."""
        return ["nsenter", f"--net=/run/netns/{_namespace(host)}", "--"]

    def connect(self, cluster: Cluster) -> None:
        """Let each of the cluster's nodes run at its host."""
        cluster.launcher = lambda node: self.inside(node.id)


def _open_tun(name: str) -> int:
    device = os.open("/dev/net/tun", os.O_RDWR | os.O_NONBLOCK)
    fcntl.ioctl(device, _TUNSETIFF, struct.pack("16sH22x", name.encode(), _IFF_TUN | _IFF_NO_PI | _IFF_VNET_HDR))
    fcntl.ioctl(device, _TUNSETOFFLOAD, _CHECKSUM_AND_TSO)
    return device


def _plug_in(host: int, interface: str) -> None:
    """Move the interface to the host's namespace, and activate it. The clients' interface stays in the nemesis's."""
    inside = ["ip"]
    if host != CLIENTS:
        run("ip", "netns", "add", _namespace(host))
        run("ip", "link", "set", interface, "netns", _namespace(host))
        inside = ["ip", "-n", _namespace(host)]
        run(*inside, "link", "set", "lo", "up")
    run(*inside, "addr", "add", f"{_ip(host)}/24", "dev", interface)
    run(*inside, "link", "set", interface, "txqueuelen", "10000", "up")


# ---- the switch's own process ----------------------------------------------------------------------------------------


class Switch:
    """Forwards packets between file descriptors."""

    def __init__(self, ports: dict[int, int]) -> None:
        """`ports`: the descriptor of each host."""
        self._ports = ports
        self._hosts = {fd: host for host, fd in ports.items()}
        self._links = Links()
        self._resetting: dict[Pair, float] = {}
        self._later: list[tuple[float, int, int, bytes]] = []
        """(time, a number that keeps the order, target, packet)"""
        self._count = itertools.count()
        self._random = random.Random(0)

    def serve(self) -> None:
        """Run until there are no more commands."""
        sources = [sys.stdin.fileno(), *self._hosts]
        while True:
            # Not poll, which counts in whole milliseconds.
            wait = max(0.0, self._later[0][0] - time.monotonic()) if self._later else None
            for fd in select.select(sources, (), (), wait)[0]:
                if fd in self._hosts:
                    with suppress(BlockingIOError):
                        for _ in range(32):
                            self._take(self._hosts[fd], os.read(fd, 1 << 17))
                elif not self._obey(sys.stdin.readline()):
                    return
            self._deliver_due()

    def _obey(self, line: str) -> bool:
        if not line:
            return False
        until = time.monotonic() + _RESET_SECONDS
        for a, b in self._links.obey(line):
            self._resetting[a, b] = self._resetting[b, a] = until
        say("ok", sys.stdout)
        return True

    def _take(self, sender: int, packet: bytes) -> None:
        if packet[_VNET_BYTES] >> 4 != 4:
            return  # the kernel's own IPv6 chatter
        recipient = packet[_VNET_BYTES + 19]
        if recipient not in self._ports:
            return
        link = self._links[sender, recipient]
        if self._resetting and self._resetting.get((sender, recipient), 0.0) > time.monotonic():
            if response := reset_for(packet[_VNET_BYTES:]):
                self._write(sender, bytes(_VNET_BYTES) + response)
        elif not (link.cut or self._random.random() < link.loss):
            self._forward((sender, recipient), packet, link)

    def _forward(self, pair: Pair, packet: bytes, link: Link) -> None:
        now = time.monotonic()
        if not (link.delay or link.jitter or link.rate):
            self._write(pair[1], packet)
        elif self._links.backlog(pair, now) < _QUEUE_SECONDS:
            when = self._links.occupy(pair, len(packet), now) + link.delay + self._random.random() * link.jitter
            heapq.heappush(self._later, (when, next(self._count), pair[1], packet))

    def _deliver_due(self) -> None:
        now = time.monotonic()
        while self._later and self._later[0][0] <= now:
            _, _, recipient, packet = heapq.heappop(self._later)
            self._write(recipient, packet)

    def _write(self, recipient: int, packet: bytes) -> None:
        os.write(self._ports[recipient], packet)


def reset_for(packet: bytes) -> bytes:
    """The packet that makes the sender of `packet` consider the connection reset; empty if there is none."""
    header = (packet[0] & 0x0F) * 4
    if packet[9] != _TCP or len(packet) < header + 20 or packet[header + 13] & _RST:
        return b""
    source, destination, sequence, acknowledged = struct.unpack_from("!HHII", packet, header)
    length = max(1, len(packet) - header - (packet[header + 12] >> 4) * 4)
    # As if the other side had sent it: its next sequence number is what the sender has acknowledged.
    tcp = struct.pack(
        "!HHIIBBHHH", destination, source, acknowledged, sequence + length & 0xFFFFFFFF, 0x50, _RST | _ACK, 0, 0, 0
    )
    here, there = packet[12:16], packet[16:20]
    pseudo = there + here + struct.pack("!BBH", 0, _TCP, len(tcp))
    tcp = tcp[:16] + _checksum(pseudo + tcp) + tcp[18:]
    ip = struct.pack("!BBHHHBBH", 0x45, 0, 20 + len(tcp), 0, 0, 64, _TCP, 0) + there + here
    return ip[:10] + _checksum(ip) + ip[12:] + tcp


def _checksum(data: bytes) -> bytes:
    """The internet checksum (RFC 1071) of an even number of bytes."""
    total = sum(_words(data))
    while total >> 16:
        total = (total & 0xFFFF) + (total >> 16)
    return struct.pack("!H", ~total & 0xFFFF)


def _words(data: bytes) -> Iterator[int]:
    return (word for (word,) in struct.iter_unpack("!H", data))


def main(words: Iterable[str]) -> None:
    ports = {int(host): int(fd) for host, _, fd in (word.partition("=") for word in words)}
    say("ready", sys.stdout)
    Switch(ports).serve()


if __name__ == "__main__":
    main(sys.argv[1:])
