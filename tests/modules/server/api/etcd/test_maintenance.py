"""The service Maintenance."""

from unittest.mock import Mock

from raftkv.server.api.etcd.maintenance import Maintenance
from raftkv.server.services import failures
from raftkv.wire.etcd import rpc_pb2 as rpc
from tests.support.fake_host import UNCHECKED, FakeHost


def test_leader_does_not_choose_the_next_one_itself() -> None:
    """As in etcd: a program that forgets the target gets an error."""
    host, replies = FakeHost(), list[object]()
    Maintenance(Mock(host=host)).move_leader(rpc.MoveLeaderRequest(), UNCHECKED, replies.append)
    assert (replies, host.submitted) == ([failures.BAD_TRANSFEREE], [])
