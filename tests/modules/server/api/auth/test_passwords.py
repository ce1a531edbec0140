"""Passwords are hashed and checked in threads of their own, and the number of waiting attempts is limited."""

import threading

import bcrypt
import pytest

from raftkv.server.services.failures import INTERNAL, PASSWORD_TOO_LONG, TOO_MANY_REQUESTS
from raftkv.server.services.users.passwords import MAX_BYTES, Passwords
from raftkv.server.waiting import Slot


@pytest.fixture
def passwords():
    passwords = Passwords(4)
    yield passwords
    passwords.stop()


def outcome(method, *arguments):
    slot = Slot()
    method(*arguments, slot.respond)
    return slot.wait(30)


def test_only_the_right_password_is_accepted(passwords):
    hashed = outcome(passwords.hash, "pässword")
    assert b"word" not in hashed
    assert outcome(passwords.check, "ann", "pässword", hashed) is True
    assert outcome(passwords.check, "ann", "passwort", hashed) is False
    assert outcome(passwords.check, "ann", "", hashed) is False


@pytest.fixture
def checked(monkeypatch):
    checked = []
    real = bcrypt.checkpw
    monkeypatch.setattr("bcrypt.checkpw", lambda *given: checked.append(given) or real(*given))
    return checked


@pytest.mark.parametrize("processors", [2, 16])
@pytest.mark.parametrize(("password", "hashes"), [("right", 1), ("wrong", 20)])
def test_equal_logins_share_a_hash_only_if_they_are_right(monkeypatch, checked, processors, password, hashes):
    monkeypatch.setattr("os.cpu_count", lambda: processors)
    passwords, slots = Passwords(6), [Slot() for _ in range(20)]
    hashed = outcome(passwords.hash, "right")
    for slot in slots:
        passwords.check("ann", password, hashed, slot.respond)
    assert {slot.wait(30) for slot in slots} == {password == "right"}
    assert len(checked) == hashes
    passwords.stop()


def test_cached_login_holds_only_for_its_password_and_stored_hash(passwords, checked):
    old, new = outcome(passwords.hash, "old"), outcome(passwords.hash, "new")
    assert outcome(passwords.check, "ann", "old", old) is True
    for password, hashed in ("new", old), ("old", new), ("old", None):
        assert outcome(passwords.check, "ann", password, hashed) is False
    assert outcome(passwords.check, "ann", "old", old) is True
    assert len(checked) == 4


def test_unknown_user_costs_a_hash_and_is_refused(passwords, checked):
    assert outcome(passwords.check, "ann", "any", None) is False
    assert len(checked) == 1


def test_password_that_bcrypt_would_cut_is_refused(passwords):
    longest = "x" * MAX_BYTES
    hashed = outcome(passwords.hash, longest)
    assert outcome(passwords.hash, longest + "y") == PASSWORD_TOO_LONG
    assert outcome(passwords.check, "ann", longest, hashed) is True
    assert outcome(passwords.check, "ann", longest + "y", hashed) is False


def test_bcrypt_failure_is_an_internal_error(passwords, monkeypatch):
    monkeypatch.delattr("bcrypt.hashpw")
    monkeypatch.delattr("bcrypt.checkpw")
    assert outcome(passwords.hash, "any") == INTERNAL
    assert outcome(passwords.check, "ann", "any", None) == INTERNAL


def test_number_of_waiting_password_hashes_is_limited(passwords):
    go_on, refused = threading.Event(), []

    def wait(outcome):
        refused.append(outcome) if outcome is TOO_MANY_REQUESTS else go_on.wait(30)

    try:
        for _ in range(101):
            passwords.hash("p", wait)
        assert refused == [TOO_MANY_REQUESTS]
    finally:
        go_on.set()


def test_full_queue_does_not_tell_a_right_password_from_a_wrong_one(monkeypatch):
    monkeypatch.setattr("os.cpu_count", lambda: 2)
    passwords, is_busy, go_on = Passwords(4), threading.Event(), threading.Event()
    hashed = outcome(passwords.hash, "right")
    assert outcome(passwords.check, "ann", "right", hashed) is True
    passwords.hash("p", lambda _: is_busy.set() or go_on.wait(30))
    assert is_busy.wait(30)
    assert outcome(passwords.check, "ann", "right", hashed) is True
    for _ in range(99):
        passwords.hash("p", id)
    assert outcome(passwords.check, "ann", "right", hashed) is TOO_MANY_REQUESTS
    passwords.stop()
    go_on.set()


def test_password_is_hashed_if_the_system_cannot_start_another_thread(passwords, monkeypatch):
    def fail(thread):
        raise RuntimeError("can't start new thread")

    monkeypatch.setattr(threading.Thread, "start", fail)
    assert isinstance(outcome(passwords.hash, "any"), bytes)
