"""Asks real members for a node's place, as a node does that starts."""

from raftkv.server.peers.bootstrap.drivers.joining import RemotePeers
from raftkv.server.peers.bootstrap.start import decide_start
from raftkv.server.peers.bootstrap.types import CommandLine, Place


def find_place(member, known, addresses, repairs=True) -> Place:
    """For a node with --join. A directory that is `known` has entries."""
    return decide_start(known, known is None, CommandLine(member, None, [*addresses], repairs=repairs), RemotePeers())


def place_of_founder(member, founders) -> Place:
    """For a founding member without a directory."""
    return decide_start(None, True, CommandLine(member, founders, founders.values()), RemotePeers())
