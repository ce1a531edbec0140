"""For how long silent peers hold up a vote. tests/explorer has the rules, but its calls take no time."""

import pytest

from raftkv.server.peers.bootstrap.succession import Phase, Succession
from raftkv.server.peers.membership import Membership
from tests.support.long_tests import quick_test

pytestmark = quick_test

MEMBERSHIP = Membership(1, {1: "a:1", 2: "b:1"}, b"a founded one...")


def phase_at(succession, now):
    succession.decide(MEMBERSHIP, False, now)
    return succession.phase


@pytest.mark.parametrize(("is_new", "seconds"), [(False, 3), (True, 9)])
def test_silent_peer_holds_up_the_vote_for_a_limited_time(is_new, seconds):
    succession = Succession(is_new, 3, 0)
    assert [phase_at(succession, now) for now in (seconds - 0.1, seconds)] == [Phase.ASKING, Phase.ELECTING]


def test_call_that_may_have_begun_before_the_network_was_up_is_repeated():
    succession = Succession(False, 3, 0)
    assert phase_at(succession, 4) is Phase.ELECTING
    succession.take_contact("c:1", 5)
    for expected in Phase.ASKING, Phase.ELECTING:
        succession.take_status("b:1", None, 6)
        assert phase_at(succession, 6) is expected
