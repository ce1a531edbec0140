"""The wait of an operator's transfer for its target, in virtual time."""

from itertools import chain, repeat
from unittest.mock import Mock

import pytest

from raftkv.core.replica.inputs import NotLeader, NotTransferred, Transferred
from raftkv.server.services.membership import transfers
from tests.modules.server.node.test_hand_over import VirtualTime

BEHIND = NotTransferred("node 3 needs about 20.0 s more to apply its log", was_refused=True, is_behind=True)
SILENT = NotTransferred("node 3 does not respond", was_refused=True)
BUSY = NotTransferred("leadership is being handed over to node 3 already", was_refused=True)
FAILED = NotTransferred("node 3 has not taken over in time", was_refused=False)


@pytest.fixture(autouse=True)
def clock(monkeypatch):
    monkeypatch.setattr(transfers, "time", clock := VirtualTime())
    return clock


def transfer(*outcomes, **options):
    """The attempts have these outcomes, and then the last one for ever."""
    remaining = chain(outcomes, repeat(outcomes[-1]))
    host = Mock(submit=lambda request: request.respond(next(remaining)))
    return transfers.transfer_when_ready(host, 3, seconds=60, call_timeout=5, **options)


def test_wait_outlasts_a_silence_of_the_busy_target():
    assert transfer(BEHIND, SILENT, SILENT, Transferred(3)) == Transferred(3)


@pytest.mark.parametrize(("leader", "expected"), [(3, Transferred(3)), (2, NotLeader(2)), (0, NotLeader(0))])
def test_wait_succeeds_if_the_target_takes_over_by_its_priority(leader, expected):
    assert transfer(BEHIND, BUSY, NotLeader(leader)) == expected


@pytest.mark.parametrize("outcome", [SILENT, BUSY, FAILED, NotLeader(3)])
def test_only_a_target_that_is_behind_begins_a_wait(outcome):
    assert transfer(outcome, Transferred(3)) == outcome


def test_attempt_that_has_blocked_writes_in_vain_is_not_repeated():
    assert transfer(BEHIND, FAILED, Transferred(3)) == FAILED


@pytest.mark.parametrize("refusal", [BEHIND, SILENT])
def test_caller_gets_the_last_refusal_before_its_deadline(refusal, clock):
    assert transfer(BEHIND, refusal) == refusal
    assert 50 < clock.now < 59


def test_nothing_is_transferred_once_the_caller_has_gone():
    assert transfer(BEHIND, Transferred(3), is_wanted=lambda: False) == BEHIND
