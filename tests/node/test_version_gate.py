"""The leader proposes a new operation only if all members can apply it."""

from dataclasses import replace

import pytest

from raftkv import Client, NotApplied
from raftkv.protocol.operations import OPERATIONS, Code
from raftkv.protocol.versions import OLDEST_VERSION, STATE_VERSION
from tests.support.compiled import plain_only
from tests.support.processes import wait_until

pytestmark = plain_only


@pytest.fixture(autouse=True)
def increment_is_new(monkeypatch):
    monkeypatch.setitem(OPERATIONS, Code.INCREMENT, replace(OPERATIONS[Code.INCREMENT], version=STATE_VERSION))
    monkeypatch.setattr("raftkv.api.native.requests._NEW_OPERATIONS", bytes([Code.INCREMENT]))


def test_only_the_new_operation_is_refused_until_the_members_are_upgraded(steady, monkeypatch):
    monkeypatch.setattr("raftkv.peers.conversion.STATE_VERSION", OLDEST_VERSION)
    steady.start()
    leader = steady.elect(1)
    with Client([leader.membership.address_of(1)], timeout=30) as client:
        before, number, after = client.set_async("k", "1"), client.incr_async("n"), client.set_async("k", "2")
        assert (before.result(), after.result(), client.get("k"), client.get("n")) == (None, None, b"2", None)
        assert (type(number.exception()), number.exception().code) == (NotApplied, "FAILED_PRECONDITION")
        monkeypatch.setattr("raftkv.peers.conversion.STATE_VERSION", STATE_VERSION)
        wait_until(lambda: leader.supports(STATE_VERSION), "all members have reported the new version")
        assert client.incr("n") == 1
