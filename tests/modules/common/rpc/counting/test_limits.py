"""The limits for the calls of all connections together."""

import time
from unittest.mock import Mock

from raftkv.common.rpc.counting.limits import Arriving, Deadlines
from raftkv.common.rpc.sockets.accounts import MEMBERS, Account
from tests.support.compiled import plain_only


def test_incomplete_messages_of_one_address_leave_capacity_for_others() -> None:
    arriving, one = Arriving(1000, share=0.9), Account("10.0.0.1")
    assert arriving.change(900, one)
    assert not arriving.change(1, one)
    assert arriving.change(100, Account("10.0.0.2"))
    assert arriving.change(-900, one)
    assert arriving.change(900, MEMBERS)


@plain_only
def test_a_call_expires_within_a_tenth_of_a_second_after_its_deadline() -> None:
    deadlines, now = Deadlines(), time.monotonic()
    call = Mock(deadline=now + 0.2, is_over=False)
    deadlines.add(call, call.deadline, now)
    assert not deadlines.expired(now + 0.199)
    assert deadlines.expired(now + 0.301) == [call]


@plain_only
def test_deadline_that_passes_before_it_is_added_still_expires() -> None:
    """The thread that begins the call may be suspended for long."""
    deadlines, now = Deadlines(), time.monotonic()
    call = Mock(deadline=now, is_over=False)
    assert not deadlines.expired(now + 1)
    deadlines.add(call, call.deadline, now)
    assert deadlines.expired(now + 2) == [call]


@plain_only
def test_a_call_that_ends_while_its_distant_deadline_is_sorted_is_forgotten() -> None:
    deadlines, now = Deadlines(), time.monotonic()
    call = Mock(deadline=now + 10_000, is_over=False)
    deadlines.add(call, call.deadline, now)
    call.is_over = True
    assert not deadlines.expired(now + 3601)
    assert not any(deadlines._calls.values())
