"""Explains why a member and a client do not accept each other, and what to do."""

from __future__ import annotations

from typing import Final

from raftkv.protocol.member_call import is_token_refused
from raftkv.rpc import StatusCode

CERTAIN: Final = 3
"""If a member ends this many connections in a row during the TLS handshake, it does not speak TLS. A single one may
have ended because the member was just being stopped."""
REFUSALS: Final = StatusCode.PERMISSION_DENIED, StatusCode.UNAUTHENTICATED
_NOT_TLS: Final = "during the TLS handshake"
_MENDS: Final = {
    "local issuer certificate": "give the CA certificate that signed the server's certificate (ca, --cacert)",
    "self-signed certificate": "give the CA certificate that signed the server's certificate (ca, --cacert)",
    "is not valid for": "use an address that the certificate names",
    "not yet valid": "check the clocks of both machines",
    "not accepted: certificate has expired": "renew it, or check this machine's clock",
    "connection: certificate expired": "renew the client's certificate, or check the server's clock",
    "certificate required": "give a client's certificate and its key (cert and key, --cert and --key)",
    "handshake failure": "it may ask for a client's certificate (cert and key, --cert and --key)",
    "unknown ca": "give a client's certificate that was signed by an authority in the server's TLS_CA",
    "needs TLS": "give the CA certificate that signed the server's certificate (ca, --cacert)",
    _NOT_TLS: "perhaps it does not speak TLS at all: then leave out ca, cert, key and https://",
    "speak TLS correctly": "perhaps it does not speak TLS at all: then leave out ca, cert, key and https://",
    "permission denied: user": "none of the user's roles allows this",
    "who is no user": "root can add this user (USER ADD), or give a name and a password (user and password, --user)",
    "permission denied": "the cluster has no such user, or none of the user's roles allows this",
    "root user does not exist": "add the user root first (users.add, USER ADD root)",
    "user name is empty": "authentication is on: give a name and a password (user and password, --user)",
}
"""Part of a failed call's details -> what to do."""


def explain(details: str) -> str:
    """Return a failed call's details with advice on what to do, or an empty text if they are not about TLS or users."""
    mend = next((mend for part, mend in _MENDS.items() if part in details), "")
    return f"{details.partition('; ')[0]}; {mend}" if mend else ""


def count_refusals(code: StatusCode, details: str, has_user: bool, before: int) -> int:
    """Count the attempts in a row that have failed during the TLS handshake. If another attempt would certainly fail,
    return `CERTAIN` at once. After a refused token it may succeed, since a client with a user logs in again. `before`
    is the result for the attempt before."""
    if code in REFUSALS and not (has_user and is_token_refused(details)):
        return CERTAIN
    return before + 1 if _NOT_TLS in details else 0
