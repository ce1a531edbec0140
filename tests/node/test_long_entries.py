"""Members exchange heartbeats while they apply a long entry, and no reader sees a part of it."""

import threading
from functools import partial

from raftkv import Client, Delete, Put
from raftkv.replica.inputs import LocalQuery
from raftkv.server.host import BlockingCaller
from tests.support.long_tests import slow_test
from tests.support.nodes import STEADY, Members
from tests.support.processes import wait_until


@slow_test
def test_heartbeats_are_answered_and_reads_wait_while_all_members_delete_a_range(tmp_path):
    members, may_go_on, busy = Members(tmp_path, 3, STEADY), threading.Event(), set()

    def take_long(node, pause):
        while 0 < len(node.state) < 1500 and not may_go_on.wait(0.005):
            busy.add(node.member_id)
            pause()

    def answered():
        return sum(sum(sender.round_trips.counts) for sender in leader._peers.senders.values())

    try:
        members.start()
        leader = members.elect(1)
        members.wait_until_settled()
        with Client(list(members.addresses.values()), timeout=60) as client:
            for first in range(0, 1500, 100):
                client.transaction(then=[Put(f"k{number}", "") for number in range(first, first + 100)])
            members.wait_until_equal()
            for node in members.nodes.values():
                node.state.pause = partial(take_long, node, node.state.pause)
            deleting = threading.Thread(target=partial(client.transaction, then=Delete(prefix="k")))
            deleting.start()
            wait_until(lambda: len(busy) == 3, "all members apply the entry")
            readers = [BlockingCaller() for _ in members.nodes]
            for node, reader in zip(members.nodes.values(), readers, strict=True):
                node.submit(LocalQuery(len, reader))
            before = answered()
            wait_until(lambda: answered() >= before + 6, "the followers answer heartbeats")
            may_go_on.set()
            deleting.join()
        assert [reader.wait(60).value for reader in readers] == [0, 0, 0]
    finally:
        may_go_on.set()
        members.close()
    assert not any(members.failures.values())
