"""Decides which callers are served without a login: those with a certificate, and those in a trusted network.

These are the settings TRUSTED_NETWORKS and CLIENT_CERTS = auto. The refusals have no semicolon, since clients drop the
text after one.
"""

import logging
import threading
import time
from collections.abc import Callable, Sequence
from functools import lru_cache
from typing import Final, Protocol

from raftkv.common.protocol.networks import Network, parse_ip
from raftkv.common.rpc import StatusCode
from raftkv.common.rpc.errors import RpcError
from raftkv.common.rpc.sockets.sources import Source
from raftkv.server.services.failures import NOT_CAUGHT_UP

log = logging.getLogger("raftkv")

_NEEDS_CERTIFICATE: Final = (
    "a client needs a certificate while authentication is off: give it one (cert and key, --cert and --key), or set "
    "CLIENT_CERTS = optional on the nodes"
)
_LOG_INTERVAL_S: Final = 60.0
_LOG_LINES: Final = 5
"""The log gets at most this many refusals in _LOG_INTERVAL_S, and each of them once."""
_JOIN_GRACE_S: Final = 3.0
"""For this long, a node that joins from an unknown address is told to try again. This member may not have learned of it
yet, or not have resolved its name, and the node would exit after a refusal."""
_RECENT_S: Final = 15.0
"""How long DOCTOR learns of a member's refused ping. A member repeats its ping every few seconds."""


class MemberHosts(Protocol):
    """Knows the members' IP addresses. The methods must not wait."""

    def includes(self, host: str) -> bool: ...

    def once_included(self, host: str) -> bool:
        """Whether a member used to be at this address."""

    def refresh(self) -> None:
        """Update the addresses in the background, since a member may have a new one."""


class TrustPolicy:
    """Checks callers that have not logged in. Safe from any thread."""

    def __init__(
        self,
        networks: Sequence[Network],
        members: MemberHosts,
        needs_certificates: bool,
        has_caught_up: Callable[[], bool],
        now: Callable[[], float] = time.monotonic,
    ) -> None:
        """`needs_certificates`: a client that uses TLS needs a certificate while authentication is off."""
        self.needs_certificates = needs_certificates
        self._networks = networks
        self._members = members
        self._has_caught_up = has_caught_up
        self._now = now
        self._is_listed = lru_cache(4096)(self._find_in_networks)
        self._lock = threading.Lock()
        self._logged: dict[str, float] = {}
        """Line -> when it was logged. Guarded by `_lock`."""
        self._refused_members: dict[int, tuple[str, float]] = {}
        """Member -> the host of its last refused ping, and the time. Single operations on a dict are atomic."""

    def _find_in_networks(self, host: str) -> bool:
        address = parse_ip(host)
        return host == "unix" if address is None else any(address in network for network in self._networks)

    def _is_trusted(self, host: str) -> bool:
        return self._is_listed(host) or self._members.includes(host)

    def refusal(self, source: Source, reads_data: bool = True) -> str:
        """Return why a client without a login is refused; empty if it is served. Without `reads_data`, as for the
        metrics, a trusted network is always enough."""
        if source.relayed_refusal is not None:
            return source.relayed_refusal
        if source.has_certificate:
            return ""
        if source.lacks_certificate and self.needs_certificates and reads_data:
            return _NEEDS_CERTIFICATE
        if self._is_listed(source.host) or self._members.includes(source.host):
            return ""
        return (
            f"{source.host.strip('[]')} is not in a trusted network: add it to TRUSTED_NETWORKS on the nodes, or let "
            "the client present a certificate, or log in while authentication is on"
        )

    def refuse_client(self, source: Source, reason: str) -> RpcError:
        """Log the result of `refusal`, and return its error."""
        if not self._has_caught_up():  # the cluster may have users, which this member does not know yet
            return RpcError(StatusCode.UNAVAILABLE, NOT_CAUGHT_UP.details, had_no_effect=True)
        return self.refuse(source, reason)

    def refuse(self, source: Source, reason: str) -> RpcError:
        """Like `refuse_client`, for a refusal that does not depend on whether the cluster has users."""
        self._log(f"refuses a call from {source.host}: {reason}")
        return RpcError(StatusCode.PERMISSION_DENIED, reason, had_no_effect=True)

    def admit_member(self, source: Source, member: int = 0, is_joining: bool = False) -> None:
        """Check a member's call that has no member's certificate. Raises RpcError.

        `member` is the caller's id, if it has shown that it knows this cluster. `is_joining`: its request only
        asks who the members are, whatever its headers claim. A former member may ask that too, and so learns of its
        removal.
        """
        host = source.host
        if source.lacks_certificate and self.needs_certificates:
            raise self.refuse(source, _NEEDS_CERTIFICATE)
        if self._is_trusted(host) or (is_joining and self._members.once_included(host)):
            return
        self._members.refresh()
        if member:
            self._refused_members[member] = host, self._now()
        reason = (
            f"{host.strip('[]')} is neither a member's address nor in a trusted network: run MEMBER ADD for a new "
            "member, or add the address to TRUSTED_NETWORKS on all nodes"
        )
        age = self._log(f"refuses a member's call from {host}: {reason}")
        code = StatusCode.UNAVAILABLE if is_joining and age < _JOIN_GRACE_S else StatusCode.PERMISSION_DENIED
        raise RpcError(code, reason, had_no_effect=True)

    def refused_members(self) -> dict[int, str]:
        """Return the members whose calls are being refused, each with the IP address that they come from."""
        since = self._now() - _RECENT_S
        refused = self._refused_members.copy().items()
        return {id: host.strip("[]") for id, (host, at) in refused if at > since and not self._is_trusted(host)}

    def _log(self, line: str) -> float:
        """Log the line unless the rate forbids it. Returns for how many seconds it has been in the log."""
        now = self._now()
        with self._lock:
            self._logged = {each: at for each, at in self._logged.items() if now < at + _LOG_INTERVAL_S}
            if line in self._logged or len(self._logged) >= _LOG_LINES:
                return now - self._logged.get(line, now - _LOG_INTERVAL_S)
            self._logged[line] = now
        log.warning("%s", line)
        return 0.0
