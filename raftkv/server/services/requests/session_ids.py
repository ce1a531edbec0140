"""Encrypts the ids of sessions, so that a user can't use another user's session.

Ids are positions in the log, and easy to guess. A user who knows the id of another user's session could close it, or
write with its next sequence numbers: the owner's writes with these numbers would then be taken for repetitions. So each
user gets ids that are encrypted with a key of its own. Any number that the user has not been given almost certainly
decrypts to an id that no session has.
"""

import hmac
from typing import Final

from raftkv.common.protocol.operations import Code, codes_of, session_of, with_session
from raftkv.server.services.admission.limits import invalid

_ROUNDS: Final = 4
"""A Feistel cipher with a pseudorandom round function is secure from four rounds on (Luby and Rackoff)."""
_HALF: Final = 0xFFFFFFFF


class SessionIds:
    def __init__(self, token_key: bytes, user: str) -> None:
        self._key = hmac.digest(token_key, b"session" + user.encode(), "sha256")
        self._latest = 0, 0
        """A cache of the session id in the latest batch: (encrypted, decrypted). A stream rarely changes its session,
        and decrypting takes longer than all checks of rights."""

    def encrypt(self, id: int) -> int:
        left, right = id >> 32, id & _HALF
        for number in range(_ROUNDS):
            left, right = right, left ^ self._mix(number, right)
        return left << 32 | right

    def decrypt(self, id: int) -> int:
        left, right = id >> 32, id & _HALF
        for number in reversed(range(_ROUNDS)):
            left, right = right ^ self._mix(number, left), left
        return left << 32 | right

    def decrypt_in(self, batch: bytes) -> tuple[bytes, bool]:
        """Return the batch with the real id of its session, and whether it opens a session. Raises RpcError."""
        codes = codes_of(batch)
        session = session_of(batch)
        opens_session = Code.OPEN_SESSION in codes
        if opens_session and len(codes) > 1:
            raise invalid("while authentication is on, a session is opened by a request of its own")
        if not session:
            return batch, opens_session
        if (latest := self._latest)[0] != session:
            latest = self._latest = session, self.decrypt(session)
        return with_session(batch, latest[1]), opens_session

    def _mix(self, number: int, half: int) -> int:
        return int.from_bytes(hmac.digest(self._key, b"%d:%d" % (number, half), "sha256")[:4], "big")
