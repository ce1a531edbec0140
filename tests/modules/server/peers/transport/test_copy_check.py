"""The check that a candidate is the process at its member's address."""

import pytest

from raftkv.server.peers.transport.copy_check import Claim, CopyCheck

ORIGINAL, COPY = Claim(2, "node-2:1", b"original"), Claim(2, "node-2:1", b"copy")


class Voter:
    def __init__(self):
        self.now, self.calls, self.refusals = 0.0, [], []
        self.copies = CopyCheck(
            lambda address, timeout, done: self.calls.append((timeout, done)), 1.0, lambda: self.now
        )

    def asked_by(self, claim):
        self.copies.check(claim, self.refusals.append)

    def finds(self, process):
        _, done = self.calls.pop()
        done(process)


@pytest.fixture
def voter():
    """One that has checked the original."""
    voter = Voter()
    voter.copies.prepare(ORIGINAL)
    voter.finds(ORIGINAL.process)
    return voter


def test_candidate_that_was_checked_in_advance_waits_for_no_call(voter):
    voter.asked_by(ORIGINAL)
    assert (voter.refusals, voter.calls) == ([""], [])


def test_copy_is_refused_although_its_original_was_checked(voter):
    voter.asked_by(COPY)
    assert not voter.refusals
    voter.finds(ORIGINAL.process)
    [refusal] = voter.refusals
    assert "not a copy of its data directory" in refusal


def test_restarted_member_is_checked_again_and_its_former_process_refused(voter):
    voter.asked_by(COPY)
    voter.finds(COPY.process)
    voter.asked_by(ORIGINAL)
    voter.finds(COPY.process)
    assert [bool(refusal) for refusal in voter.refusals] == [False, True]


def test_result_expires_unless_pings_renew_it(voter):
    voter.now = 15.0
    voter.copies.prepare(ORIGINAL)
    voter.finds(ORIGINAL.process)
    voter.now = 40.0
    voter.asked_by(ORIGINAL)
    voter.now = 50.0
    voter.asked_by(ORIGINAL)
    assert (voter.refusals, len(voter.calls)) == ([""], 1)


def test_requests_share_a_call_and_silence_gives_the_next_one_more_time():
    voter = Voter()
    voter.asked_by(ORIGINAL)
    voter.asked_by(ORIGINAL)
    assert len(voter.calls) == 1
    voter.now = 1.0
    voter.finds(b"")
    assert len(voter.refusals) == 2
    assert all("gets no response" in refusal and "copy" not in refusal for refusal in voter.refusals)
    voter.asked_by(ORIGINAL)
    assert voter.calls[0][0] == 2.0


def test_claim_without_a_process_is_refused_if_nobody_responds():
    voter = Voter()
    voter.asked_by(Claim(2, "node-2:1", b""))
    voter.finds(b"")
    assert voter.refusals != [""]
