"""Reloads a running client's files when they change: a renewed certificate, changed CAs, revocations, and its
addresses.

A connection may stay open for years, and members see a certificate only in a handshake. So after a renewal the client
connects to each member once. Otherwise they would go on warning about the old certificate, and a change of CAs would
wait for the client's restart.
"""

import logging
import time
from collections.abc import Callable, Iterable
from pathlib import Path
from typing import Final

from raftkv.client.access.layout import is_from_setup
from raftkv.client.access.profile import addresses_in
from raftkv.common.protocol.member_call import CONNECT_S
from raftkv.common.rpc import StatusCode
from raftkv.common.rpc.errors import RpcError
from raftkv.common.rpc.tls.client import ClientTls
from raftkv.common.rpc.tls.der import issuer_of
from raftkv.common.rpc.tls.expiry import first_expiry
from raftkv.common.system.unpatched_clock import monotonic

_LOG: Final = logging.getLogger("raftkv.client.certificate")
_DAY_S: Final = 86400
_warned: Final[dict[Path, tuple[str, float]]] = {}
"""A certificate's file -> the last warning and its time. A process may have many clients."""


class Renewal:
    def __init__(self, tls: ClientTls, call: Callable[..., object], profile: Path | None) -> None:
        """`call` is `Access.call`."""
        self.tls = tls
        self._call = call
        self._presented = tls.chain
        self._refusal = ""
        self.profile = profile
        """The profile from which the client has its addresses."""
        self._warn()

    def read(self) -> list[str]:
        """Read the files again, which blocks if a disk hangs. Returns the profile's addresses, if there are any."""
        self.tls.refresh()
        before, self._refusal = self._refusal, self.tls.refusal
        if self._refusal not in ("", before):
            _LOG.warning("raftkv: the client keeps its old TLS files: %s", self._refusal)
        self._warn()
        return addresses_in(self.profile)

    def present(self, leader: str, members: Iterable[str]) -> None:
        """Connect to the leader and these members, so that they see a renewed certificate. Does nothing once a leader
        has seen the current certificate."""
        chain = self.tls.chain
        if chain == self._presented:
            return

        def ended(_: bytes, status: RpcError) -> None:
            if status.code is StatusCode.OK:
                self._presented = chain

        self._call(leader, "Status", b"", ended, silence_s=CONNECT_S)
        for address in {*members} - {leader}:
            self._call(address, "Status", b"", lambda *_: None, silence_s=CONNECT_S)

    def _warn(self) -> None:
        _, pair = self.tls.files
        now = time.time()
        chain = self.tls.chain
        expiry = first_expiry(chain)
        if pair is None or expiry is None or now < expiry.warning:
            return
        end = expiry.end
        path = pair.certificate.path
        text = f"{'expired' if end < now else 'expires'} on {time.strftime('%Y-%m-%d %H:%M', time.gmtime(end))} UTC"
        last, at = _warned.get(path, ("", 0.0))
        if text != last or monotonic() >= at + _DAY_S:
            _warned[path] = text, monotonic()
            command = " (raftkv setup DIR --renew)" if is_from_setup(issuer_of(chain[0])) else ""
            advice = f"renew it{command} and replace the file; this program needs no restart"
            _LOG.warning(
                "raftkv: the certificate %s %s, and no new connection works after that: %s", path, text, advice
            )
