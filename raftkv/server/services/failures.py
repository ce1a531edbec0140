"""The errors that etcd's API returns. If etcd has the same error, status and text are the same, since clients check
both."""

from typing import Final

from raftkv.common.protocol.founding import AWAITS_INIT, AWAITS_USERS
from raftkv.common.protocol.shortages import EXPORT_ADVICE
from raftkv.common.rpc import StatusCode
from raftkv.common.rpc.errors import RpcError, no_effect
from raftkv.core.raft.durability import NO_MAJORITY
from raftkv.version import __version__


def go_name(code: StatusCode) -> str:
    """The name of a status in Go, as in "DeadlineExceeded"."""
    special = {StatusCode.OK: "OK", StatusCode.CANCELLED: "Canceled"}
    return special.get(code) or code.name.title().replace("_", "")


def too_large_message(size: int, limit: int) -> RpcError:
    return TOO_LARGE.new(StatusCode.RESOURCE_EXHAUSTED, f"grpc: received message larger than max ({size} vs. {limit})")


def response_too_large(size: int, limit: int) -> RpcError:
    return RpcError(StatusCode.RESOURCE_EXHAUSTED, f"grpc: trying to send message larger than max ({size} vs. {limit})")


def applied_without_response(revision: int, succeeded: bool) -> RpcError:
    """The error for a request that was applied, but whose response is too large to send. The status is not
    RESOURCE_EXHAUSTED: that is 429 in JSON, which makes HTTP clients and proxies repeat the request."""
    branch = "" if succeeded else " (its comparisons did not hold)"
    return RpcError(
        StatusCode.DATA_LOSS,
        f"the request was applied at revision {revision}{branch}, but its response is too large: do not repeat it; "
        "read the keys in pages (limit), or with RangeStream",
    )


NO_LEADER: Final = RpcError(StatusCode.UNAVAILABLE, "etcdserver: no leader")
SERVER_STOPPED: Final = RpcError(StatusCode.UNAVAILABLE, "etcdserver: server stopped")
NOT_FOR_LEARNERS: Final = RpcError(StatusCode.UNAVAILABLE, "etcdserver: rpc not supported for learner")
NOT_CAUGHT_UP: Final = RpcError(
    StatusCode.UNAVAILABLE, "this member has not caught up with a leader yet: ask another member"
)
DISK_HANGS: Final = RpcError(StatusCode.UNAVAILABLE, "the disk of this member hangs: ask another member")
NOT_STORABLE: Final = RpcError(
    StatusCode.RESOURCE_EXHAUSTED,
    f"{NO_MAJORITY}: start the members that are down, or else {EXPORT_ADVICE}",
    had_no_effect=True,
)
"""Refuses a write. UNAVAILABLE would tell the client that the outcome is unknown."""
NOT_FOUNDED: Final = RpcError(StatusCode.UNAVAILABLE, f"this member {AWAITS_INIT}")
ONLY_ADMINISTRATOR: Final = RpcError(StatusCode.UNAVAILABLE, f"this member {AWAITS_USERS}", had_no_effect=True)
"""Refuses ordinary clients while a cluster with FOUNDING = init has authentication off. The status is not
PERMISSION_DENIED, because a client should try another member, or try again later."""
NO_CONNECTION: Final = RpcError(StatusCode.UNAVAILABLE, "there is no connection available")
"""The response to a write that has not been proposed. This exact text makes etcd's Go client send the write to another
member."""
LEADER_CHANGED: Final = RpcError(StatusCode.UNAVAILABLE, "etcdserver: leader changed")
TIMED_OUT: Final = RpcError(StatusCode.UNAVAILABLE, "etcdserver: request timed out")
TIMED_OUT_LEADER_LOST: Final = RpcError(
    StatusCode.UNAVAILABLE, "etcdserver: request timed out, possibly due to previous leader failure"
)
NOT_CAPABLE: Final = RpcError(StatusCode.UNAVAILABLE, "etcdserver: not capable")
TOO_LARGE: Final = RpcError(StatusCode.INVALID_ARGUMENT, "etcdserver: request is too large")
TOO_MANY_REQUESTS: Final = RpcError(StatusCode.UNKNOWN, "etcdserver: too many requests")
TOO_MANY_READS: Final = RpcError(
    StatusCode.RESOURCE_EXHAUSTED,
    "too many large reads wait, or their responses are not read (MAX_UNSENT_BYTES): try again later",
)
TOO_MANY_COSTLY_WRITES: Final = RpcError(
    StatusCode.RESOURCE_EXHAUSTED,
    "too many writes wait that compare or delete large ranges: try again later",
    had_no_effect=True,
)
TOO_MANY_KEYS: Final = RpcError(
    StatusCode.RESOURCE_EXHAUSTED,
    "the ranges of the transaction have too many keys: read in pages (limit), or with RangeStream",
)
NOT_LEADER: Final = RpcError(StatusCode.FAILED_PRECONDITION, "etcdserver: not leader")
BAD_TRANSFEREE: Final = RpcError(StatusCode.FAILED_PRECONDITION, "etcdserver: bad leader transferee")
MEMBER_NOT_FOUND: Final = RpcError(StatusCode.NOT_FOUND, "etcdserver: member not found")
PEER_URL_EXISTS: Final = RpcError(StatusCode.FAILED_PRECONDITION, "etcdserver: Peer URLs already exists")
INVALID_URLS: Final = RpcError(StatusCode.INVALID_ARGUMENT, "etcdserver: given member URLs are invalid")
LEARNER_NOT_READY: Final = RpcError(
    StatusCode.FAILED_PRECONDITION, "etcdserver: can only promote a learner member which is in sync with leader"
)
ONLY_HTTPS: Final = RpcError(
    StatusCode.INVALID_ARGUMENT, "all members have https, and refuse one without TLS: give an https URL"
)
NOT_A_LEARNER: Final = RpcError(StatusCode.FAILED_PRECONDITION, "etcdserver: can only promote a learner member")
TOO_MANY_LEARNERS: Final = RpcError(StatusCode.FAILED_PRECONDITION, "etcdserver: too many learner members in cluster")
UNHEALTHY: Final = RpcError(StatusCode.UNAVAILABLE, "etcdserver: unhealthy cluster")
TOO_FEW_STARTED: Final = RpcError(
    StatusCode.UNKNOWN, "etcdserver: re-configuration failed due to not enough started members"
)
UNKNOWN_METHOD: Final = RpcError(
    StatusCode.UNIMPLEMENTED,
    f"raftkv {__version__} does not have the method: upgrade the client if it is older, and otherwise the nodes",
)
MALFORMED: Final = RpcError(StatusCode.INTERNAL, "the request cannot be decoded")
INTERNAL: Final = RpcError(StatusCode.INTERNAL, "the request has failed for a reason that is a bug")
AUTH_NOT_ENABLED: Final = RpcError(StatusCode.FAILED_PRECONDITION, "etcdserver: authentication is not enabled")
AUTH_ENABLED: Final = RpcError(StatusCode.UNAVAILABLE, "etcdserver: authentication has been enabled")
"""Ends the reads that began before authentication was enabled. Clients repeat them, and now need a token."""
INVALID_TOKEN: Final = RpcError(StatusCode.UNAUTHENTICATED, "etcdserver: invalid auth token")
PERMISSION_DENIED: Final = RpcError(StatusCode.PERMISSION_DENIED, "etcdserver: permission denied")
INVALID_DOWNGRADE: Final = RpcError(StatusCode.INVALID_ARGUMENT, "etcdserver: invalid downgrade target version")
ELECTION_NO_LEADER: Final = RpcError(StatusCode.UNKNOWN, "election: no leader")
ELECTION_NOT_LEADER: Final = RpcError(StatusCode.UNKNOWN, "election: not leader")
ELECTION_LEADER_MISSING: Final = RpcError(StatusCode.UNKNOWN, '"leader" field must be provided')
SESSION_EXPIRED: Final = RpcError(StatusCode.UNKNOWN, "mutex: session is expired")
WRONG_PASSWORD: Final = RpcError(
    StatusCode.INVALID_ARGUMENT, "etcdserver: authentication failed, invalid user ID or password"
)
NO_PASSWORD: Final = RpcError(
    StatusCode.UNKNOWN, "auth: authentication failed, password was given for no password user"
)
CERTIFICATE_ONLY: Final = RpcError(
    StatusCode.FAILED_PRECONDITION,
    "this user was added without a password, and can log in only with a certificate: "
    "for a login with a password, add another user with the same roles",
)
OPEN_MEMBERS: Final = no_effect(
    StatusCode.FAILED_PRECONDITION,
    "users would not protect the data, since anyone who reaches the clients' port can act as a member",
    "first set up TLS between members (PEER_TLS_CA, without PLAIN = on) or a separate port for clients "
    "(CLIENT_LISTEN), or insist with raftkv's AUTH ON --force or enable(force=True)",
)
PASSWORD_MISSING: Final = RpcError(
    StatusCode.INVALID_ARGUMENT, "the request has no new password: give password or hashedPassword"
)
INVALID_HASH: Final = RpcError(
    StatusCode.INVALID_ARGUMENT, "hashedPassword must be a hash by bcrypt with a cost from 4 to 20, encoded in base64"
)
NO_BCRYPT: Final = RpcError(
    StatusCode.UNAUTHENTICATED, "the node refuses passwords without the package bcrypt: install that, and restart it"
)
PASSWORD_TOO_LONG: Final = RpcError(
    StatusCode.INVALID_ARGUMENT, "bcrypt: password length exceeds 72 bytes: choose a shorter password"
)
