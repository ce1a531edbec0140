"""When a token is valid, and when it expires."""

from dataclasses import replace

import pytest

from raftkv.common.protocol.status_login import TOKEN_PREFIX
from raftkv.core.state.auth.auth import Auth, User
from raftkv.server.services.auth.tokens import Tokens
from raftkv.server.services.failures import INVALID_TOKEN

TTL_S = 300


class Member:
    """Has users, a clock and tokens."""

    def __init__(self):
        self.auth = Auth(True, 5, b"k" * 32, {"ann": User(b"hash"), "bob": User(b"other")})
        self.now = 1e9
        self.tokens = Tokens(lambda: self.auth, TTL_S, lambda: self.now)

    def token(self):
        return self.tokens.make("ann", self.auth)


@pytest.fixture
def member():
    return Member()


def test_token_is_valid_at_all_members(member):
    assert Member().tokens.user_of(member.token()) == "ann"


def test_token_beyond_the_limit_works_but_is_not_prolonged(member, monkeypatch):
    monkeypatch.setattr("raftkv.server.services.auth.tokens.MAX_TOKENS", 1)
    tokens = member.token(), member.tokens.make("bob", member.auth)
    member.now += TTL_S - 1
    assert ([*map(member.tokens.user_of, tokens)], member.tokens.count) == (["ann", "bob"], 1)
    member.now += 2
    assert [*map(member.tokens.user_of, tokens)] == ["ann", INVALID_TOKEN]


def test_token_for_the_status_identifies_no_user_and_expires(member):
    token = member.tokens.make("ann", member.auth, TOKEN_PREFIX)
    assert member.tokens.is_for_status(token)
    assert member.tokens.user_of(token) == member.tokens.user_of(token.removeprefix(TOKEN_PREFIX)) == INVALID_TOKEN
    assert not member.tokens.is_for_status("")
    member.now += TTL_S + 1
    assert not member.tokens.is_for_status(token)


def test_token_ends_some_time_after_its_last_use(member):
    token = member.token()
    for _ in range(3):
        member.now += TTL_S - 1
        assert member.tokens.user_of(token) == "ann"
    member.now += TTL_S + 1
    assert member.tokens.user_of(token) == INVALID_TOKEN
    member.now += TTL_S
    member.tokens.user_of(member.token())
    assert len(member.tokens._known) == 1


def test_use_at_one_member_keeps_a_token_valid_at_another_whatever_its_clock(member):
    token, unused, other = member.token(), member.tokens.make("bob", member.auth), Member()
    other.now += 86400
    member.now += 100
    assert member.tokens.user_of(token) == "ann"
    member.now += 10
    assert member.tokens.uses(5) == {}
    other.tokens.add_uses(member.tokens.uses(20))
    other.now += TTL_S - 11
    assert other.tokens.user_of(unused) == INVALID_TOKEN
    assert other.tokens.user_of(token) == "ann"


def test_token_ends_although_members_report_its_last_use_to_each_other(member):
    token, other = member.token(), Member()
    assert member.tokens.user_of(token) == "ann"
    for _ in range(4):
        member.now = other.now = member.now + TTL_S / 3 + 1
        other.tokens.add_uses(member.tokens.uses(TTL_S))
        member.tokens.add_uses(other.tokens.uses(TTL_S))
    assert member.tokens.user_of(token) == other.tokens.user_of(token) == INVALID_TOKEN


def test_reported_use_does_not_save_a_token_whose_password_has_changed(member):
    token, other = member.token(), Member()
    assert member.tokens.user_of(token) == "ann"
    other.tokens.add_uses(member.tokens.uses(TTL_S))
    other.auth = replace(other.auth, users={"ann": User(b"new hash")})
    assert other.tokens.user_of(token) == INVALID_TOKEN


def test_token_ends_if_the_clock_is_set_back(member):
    member.now += 30 * 86400
    used, unused = member.token(), member.tokens.make("bob", member.auth)
    assert member.tokens.user_of(used) == "ann"
    member.now -= 30 * 86400
    assert member.tokens.user_of(used) == member.tokens.user_of(unused) == INVALID_TOKEN
    member.tokens.user_of(member.token())
    assert len(member.tokens._known) == 1


def test_change_of_other_users_does_not_prolong_a_token(member):
    token = member.token()
    member.now += TTL_S - 1
    assert member.tokens.user_of(token) == "ann"
    member.auth = replace(member.auth, users={**member.auth.users, "eve": User(b"h")})
    member.now += TTL_S - 1
    assert member.tokens.user_of(token) == "ann"
    member.auth = replace(member.auth, revision=9)
    member.now += TTL_S + 1
    assert member.tokens.user_of(token) == INVALID_TOKEN


@pytest.mark.parametrize(
    "change",
    [
        lambda auth: replace(auth, users={**auth.users, "ann": User(b"new hash")}),
        lambda auth: replace(auth, users={"bob": auth.users["bob"]}),
        lambda auth: replace(auth, token_key=b"n" * 32),
        lambda auth: replace(auth, enabled=False, token_key=b""),
    ],
    ids=["new password", "user deleted", "enabled again", "disabled"],
)
def test_token_ends_with_its_reason(member, change):
    token = member.token()
    assert member.tokens.user_of(token) == "ann"
    member.auth = change(member.auth)
    assert member.tokens.user_of(token) == INVALID_TOKEN


@pytest.mark.parametrize("token", ["AAA+", "AAA/"])
def test_token_in_the_standard_alphabet_of_base64_is_refused_without_a_warning(member, token):
    assert member.tokens.user_of(token) == INVALID_TOKEN


def test_changed_token_is_invalid(member):
    token = member.token()
    for position in range(0, len(token), 5):
        changed = token[:position] + ("A" if token[position] != "A" else "B") + token[position + 1 :]
        assert member.tokens.user_of(changed) == INVALID_TOKEN
    for other in ("", "x", "é", token[:-4], token + "AAAA", token + "!", f"\n{token}", "NUjOGUWwJIpsEjiD.128"):
        assert member.tokens.user_of(other) == INVALID_TOKEN
