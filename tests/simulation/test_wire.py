"""Every message of a simulated cluster survives its encoding for the wire.

Simulated members pass their messages as objects, real nodes encode them. So all messages of some runs are encoded,
decoded and compared here.
"""

from collections import Counter
from dataclasses import replace

import pytest

from raftkv.core.raft.messages import (
    AppendEntries,
    InstallSnapshot,
    InstallSnapshotReply,
    Message,
    TimeoutNowReply,
)
from raftkv.server.peers.membership import Membership
from raftkv.server.peers.transport.conversion import (
    Request,
    reply_from_wire,
    reply_to_wire,
    request_from_wire,
    request_to_wire,
)
from tests.harness.simulation.network import Network, Packet
from tests.harness.simulation.simulation import simulate
from tests.harness.simulation.snapshot_streams import SnapshotPacket
from tests.harness.simulation.summary import replay_command
from tests.support.long_tests import LONG, slow_test


def over_the_wire(message: Message) -> Message:
    """The message after encoding and decoding."""
    sender, recipient = message.sender, message.recipient
    addresses = {member: f"127.0.0.1:{member}" for member in {sender, recipient}}
    if isinstance(message, Request):
        sent = request_to_wire(message, Membership(sender, addresses, b"", message.incarnation).identity_for(recipient))
        request = type(sent).FromString(sent.SerializeToString())
        Membership(recipient, addresses).admit(request)
        return request_from_wire(request, recipient, message.call)
    assert not isinstance(message, InstallSnapshot | InstallSnapshotReply), "they go another way"
    incarnation = b"" if isinstance(message, TimeoutNowReply) else message.incarnation
    response = reply_to_wire(message, incarnation)
    reply = reply_from_wire(type(response).FromString(response.SerializeToString()), sender, recipient)
    return replace(reply, call=message.call)  # gRPC itself sees to that


@slow_test
@pytest.mark.parametrize("seed", range(41, 53) if LONG else [43])
def test_each_message_is_the_same_after_encoding(seed: int, monkeypatch: pytest.MonkeyPatch) -> None:
    seen: Counter[str] = Counter()
    send = Network.send

    def send_and_compare(network: Network, source: str, target: str, packet: Packet, delay: float = 0.0) -> None:
        # Snapshots have messages of their own (tests/modules/server/peers/snapshot/test_protocol.py).
        is_snapshot = isinstance(packet, SnapshotPacket)
        if network.links[source, target].between_members and not is_snapshot:
            seen[type(packet).__name__] += 1
            is_append = isinstance(packet, AppendEntries)  # `is_notice` only chooses the connection
            assert over_the_wire(packet) == (replace(packet, is_notice=False) if is_append else packet)
        send(network, source, target, packet, delay)

    monkeypatch.setattr(Network, "send", send_and_compare)
    report = simulate(seed)
    assert not report.violation, f"{report.violation}\nreplay with: {replay_command(seed)}"
    assert not seen or len(seen) >= 4
