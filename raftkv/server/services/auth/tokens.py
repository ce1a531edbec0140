"""Makes and checks tokens, with which a client proves that it has given a user's password.

A token contains the user's name and the time of its creation. It is signed with a key that all members have until
authentication is disabled, and with the hash of the user's password. So every member can check the token, and it
expires when the password changes, the user is deleted, or authentication is disabled.

A token also expires if it has not been used at any member for TOKEN_TTL (token_exchange.py). Before its first use,
this time counts from its creation, by the clock of the member that created it. So the members' clocks should agree.
"""

import hashlib
import hmac
import struct
import time
from base64 import urlsafe_b64decode, urlsafe_b64encode
from collections.abc import Callable, Mapping
from dataclasses import dataclass
from typing import Final

from raftkv.common.protocol.status_login import TOKEN_PREFIX
from raftkv.common.rpc.errors import RpcError
from raftkv.core.state.auth.auth import Auth
from raftkv.server.services.failures import INVALID_TOKEN

_MADE_AT: Final = struct.Struct(">d")
_SIGNATURE_BYTES: Final = 16
MAX_TOKENS: Final = 100_000
"""The most tokens whose uses a member records. Further tokens are accepted, but using them at this member does not
delay their expiry."""


@dataclass(slots=True)
class _KnownToken:
    user: str
    auth: Auth
    """The users and their passwords (`Auth`) against which the signature was last checked."""
    last_use: float
    digest: bytes
    """A hash of the token. Members exchange it in place of the token, since their connections may not be encrypted."""


class Tokens:
    """Makes and checks tokens, and records when each was last used. Safe from any thread."""

    def __init__(self, auth: Callable[[], Auth], ttl: float, now: Callable[[], float] = time.time) -> None:
        """`auth` returns this member's current users."""
        self._auth = auth
        self._now = now
        self.ttl = ttl
        self._known: dict[str, _KnownToken] = {}
        """Tokens that were used here. Single operations on a dict are atomic."""
        self._used_elsewhere: dict[bytes, float] = {}
        """Digest of a token -> its last use that another member has reported."""
        self._removed_at = 0.0

    @property
    def count(self) -> int:
        return len(self._known)

    def make(self, user: str, auth: Auth, prefix: str = "") -> str:
        """Make a token for a user whose password was correct according to `auth`. `prefix` restricts its use."""
        content = _MADE_AT.pack(self._now()) + user.encode()
        return prefix + urlsafe_b64encode(_sign(content, user, auth, prefix) + content).decode()

    def is_for_status(self, token: str) -> bool:
        """Whether this is a valid token of protocol/status_login.py. Its use does not prolong it."""
        checked = _check(token.removeprefix(TOKEN_PREFIX), self._auth(), TOKEN_PREFIX)
        return checked is not None and not self._is_expired(checked[1], self._now())

    def user_of(self, token: str) -> str | RpcError:
        """Return the user, and count this as a use of the token."""
        auth = self._auth()
        now = self._now()
        known = self._known.get(token)
        if known is None or known.auth is not auth:
            checked = _check(token, auth)
            if checked is None:
                return INVALID_TOKEN
            user, made_at = checked
            digest = hashlib.sha256(token.encode()).digest()[:_SIGNATURE_BYTES]
            known = _KnownToken(user, auth, made_at if known is None else known.last_use, digest)
        if self._is_expired(known.last_use, now) and self._is_expired(self._used_elsewhere.get(known.digest, 0.0), now):
            return INVALID_TOKEN
        known.last_use = now
        if token in self._known or len(self._known) < MAX_TOKENS:
            self._known[token] = known
        self._remove_expired(now)
        return known.user

    def uses(self, seconds: float) -> dict[bytes, float]:
        """Return the tokens that were used at any member within this time: digest -> seconds since the last use."""
        now = self._now()
        last = self._used_elsewhere.copy()
        for known in list(self._known.values()):
            last[known.digest] = max(known.last_use, last.get(known.digest, 0.0))
        return {digest: now - used for digest, used in last.items() if 0 <= now - used <= seconds}

    def add_uses(self, ages: Mapping[bytes, float]) -> None:
        """Take note of what `uses` has returned at another member."""
        now = self._now()
        self._remove_expired(now)
        for digest, age in ages.items():
            self._used_elsewhere[digest] = max(now - age, self._used_elsewhere.get(digest, 0.0))

    def _remove_expired(self, now: float) -> None:
        if self._is_expired(self._removed_at, now):
            self._removed_at = now
            for old, each in list(self._known.items()):
                if self._is_expired(each.last_use, now):
                    self._known.pop(old, None)
            for digest, used in list(self._used_elsewhere.items()):
                if self._is_expired(used, now):
                    self._used_elsewhere.pop(digest, None)

    def _is_expired(self, since: float, now: float) -> bool:
        """Whether `since` is more than the TTL away from now, in the past or in the future. If only the past counted, a
        token would stay valid for months after the clock is set back by months."""
        return abs(now - since) > self.ttl


def _check(token: str, auth: Auth, prefix: str = "") -> tuple[str, float] | None:
    """Return the user, and when the token was made; None if the signature is wrong."""
    if "+" in token or "/" in token:
        return None  # not URL-safe base64, about which the decoder of Python 3.15 would warn
    try:
        data = urlsafe_b64decode(token.encode())
        signature, content = data[:_SIGNATURE_BYTES], data[_SIGNATURE_BYTES:]
        made_at: float = _MADE_AT.unpack_from(content)[0]
        user = content[_MADE_AT.size :].decode()
    except ValueError, struct.error:
        return None
    if urlsafe_b64encode(data) != token.encode():
        return None  # the decoder skips invalid characters: many spellings of one token could fill `_known`
    is_valid = (
        auth.enabled and user in auth.users and hmac.compare_digest(signature, _sign(content, user, auth, prefix))
    )
    return (user, made_at) if is_valid else None


def _sign(content: bytes, user: str, auth: Auth, prefix: str) -> bytes:
    signed = prefix.encode() + b"token" + content + b"\0" + auth.users[user].password
    return hmac.digest(auth.token_key, signed, "sha256")[:_SIGNATURE_BYTES]
