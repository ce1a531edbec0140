"""Hashes and checks passwords with bcrypt, in threads of its own.

A hash takes tens of milliseconds of a processor on purpose. At most half of the processors (but at least one) compute
hashes, and the number of waiting requests is limited. So other calls are not blocked, even by many logins at once.

After an outage, all processes of an application log in together. So a member remembers each user's last correct login,
as a digest whose key exists only in this process. The digest covers the stored hash, so no change has to invalidate it.
A wrong password always costs a full hash.
"""

import hmac
import logging
import os
import re
import threading
from base64 import b64decode
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from typing import Final

from raftkv.common.rpc.errors import RpcError
from raftkv.common.system import timed_waits
from raftkv.common.system.packages import falls_back
from raftkv.common.system.threads import new_pool
from raftkv.server.services.failures import INTERNAL, INVALID_HASH, NO_BCRYPT, PASSWORD_TOO_LONG, TOO_MANY_REQUESTS

if not falls_back("bcrypt"):
    import bcrypt

log = logging.getLogger("raftkv")


_MAX_WAITING: Final = 100
_MAX_CACHED_USERS: Final = 10_000
MAX_BYTES: Final = 72
"""bcrypt uses at most this many bytes of a password, so longer ones are refused."""
_HASH: Final = re.compile(rb"\$2[aby]\$(0[4-9]|1[0-9]|20)\$[./A-Za-z0-9]{21}[.Oeu][./A-Za-z0-9]{31}")
"""Version, cost, salt and digest. The costs are those of the setting BCRYPT_COST: anyone may try to log in, and with
the cost 31 each attempt would occupy a thread for days."""


class Passwords:
    """Hashes and checks passwords in a pool of threads. `hash` and `check` pass their result to `done`, perhaps in
    another thread. Safe from any thread."""

    def __init__(self, cost: int) -> None:
        """Each further unit of `cost` doubles the time of a hash."""
        self._cost = cost
        self._threads = new_pool("passwords", max(1, (os.cpu_count() or 1) // 2))
        # This starts the first thread now. If the system can't start another one later, this one does the work.
        self._threads.submit(int)
        self._capacity = threading.BoundedSemaphore(_MAX_WAITING)
        self._other_hash = b"$2b$%02d$" % cost + b"." * 53
        """Takes the place of the hash of a user that does not exist."""
        self._key = os.urandom(32)
        self._lock = threading.Lock()
        self._cache: dict[str, bytes] = {}
        """User -> the digest of the last correct login."""
        self._running: dict[bytes, threading.Event] = {}
        """Digest of a login that a thread is checking -> an event that is set when that check ends."""

    def hash(self, password: str, done: Callable[[bytes | RpcError], None]) -> None:
        """Hash a password. An empty one is replaced by a random one, which nobody knows."""
        given = password.encode()
        if len(given) > MAX_BYTES:
            done(PASSWORD_TOO_LONG)
        elif self._admit(done):
            self._submit(lambda: self._hash(os.urandom(16).hex().encode() if _is_empty(given) else given), done)

    def check(self, user: str, password: str, hashed: bytes | None, done: Callable[[bool | RpcError], None]) -> None:
        """Check a user's password. If there is no such user, `hashed` is None: this takes as long as a wrong password,
        so that nobody can find out which users exist. The empty password is always wrong: earlier versions stored its
        hash if a request had no password."""
        # Take a place in the queue before looking in the cache. Otherwise, while the queue is full, a client could test
        # passwords against the cache without the cost of a hash.
        if not self._admit(done):
            return
        given = password.encode()
        parts = user.encode(), hashed or b"", given
        digest = hmac.digest(self._key, b"".join(b"%d:%s" % (len(part), part) for part in parts), "sha256")
        if self._is_cached(user, digest):
            self._capacity.release()
            done(True)
        else:
            self._submit(partial(self._check_once, user, digest, given, hashed), done)

    def stop(self) -> None:
        self._threads.shutdown(wait=False, cancel_futures=True)

    def _hash(self, password: bytes) -> bytes:
        return bcrypt.hashpw(password, bcrypt.gensalt(self._cost))

    def _is_cached(self, user: str, digest: bytes) -> bool:
        return hmac.compare_digest(self._cache.get(user, b""), digest)

    def _check_once(self, user: str, digest: bytes, given: bytes, hashed: bytes | None) -> bool:
        """Check a login, and cache it if it is correct. Identical logins that arrive meanwhile wait for the first one,
        and compute a hash of their own only if it was wrong."""
        own = timed_waits.event()
        if (first := self._running.setdefault(digest, own)) is not own:
            first.wait()
        try:
            if not (self._is_cached(user, digest) or self._matches(given, hashed)):
                return False
            with self._lock:
                self._cache[user] = digest
                if len(self._cache) > _MAX_CACHED_USERS:
                    del self._cache[next(iter(self._cache))]
            return True
        finally:
            if first is own:
                self._running.pop(digest).set()

    def _matches(self, given: bytes, hashed: bytes | None) -> bool:
        is_correct = bcrypt.checkpw(given[:MAX_BYTES], hashed or self._other_hash)
        return is_correct and hashed is not None and len(given) <= MAX_BYTES and not _is_empty(given)

    def _admit(self, done: Callable[[RpcError], None]) -> bool:
        if falls_back("bcrypt"):
            done(NO_BCRYPT)
            return False
        if not (is_admitted := self._capacity.acquire(blocking=False)):
            done(TOO_MANY_REQUESTS)
        return is_admitted

    def _submit[T](self, work: Callable[[], T], done: Callable[[T | RpcError], None]) -> None:
        def run() -> None:
            outcome: T | RpcError = INTERNAL
            try:
                outcome = work()
            except Exception:
                log.exception("a password could not be processed for a reason that is a bug")
            try:
                done(outcome)
            except Exception:
                log.exception("a call with a password has failed for a reason that is a bug")
            finally:
                self._capacity.release()

        # The node has stopped; or the system can't start another thread, and the existing ones do the work.
        with suppress(RuntimeError):
            self._threads.submit(run)


def decode_hash(encoded: str) -> bytes:
    """Return the hash in the field `hashedPassword` of a request. Raises RpcError."""
    with suppress(ValueError):
        # The command `base64` wraps lines.
        hashed = b64decode(encoded.replace("\r", "").replace("\n", ""), validate=True)
        if _HASH.fullmatch(hashed):
            return hashed
    raise INVALID_HASH.new()


def _is_empty(password: bytes) -> bool:
    """Whether bcrypt treats the password as empty. bcrypt appends a zero byte to a password and repeats the result, so
    it can't tell a run of zero bytes from the empty password."""
    return not password.strip(b"\0")
