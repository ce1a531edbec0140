"""The errors of requests in etcd's API. Status and text are the same as etcd's, since clients check both. Only
MALFORMED and the errors of increments, quotas and locks do not exist in etcd."""

from typing import Final

from raftkv.common.rpc import StatusCode
from raftkv.common.rpc.errors import RpcError

ERRORS: Final[dict[int, RpcError]] = {}
"""Number -> error. Sessions and snapshots store the numbers, so the meaning of a number must never change."""


def _stored(number: int, code: StatusCode, details: str) -> RpcError:
    """Define an error that depends only on the state and the request. A request that fails with it changes nothing."""
    error = ERRORS[number] = RpcError(code, details, number)
    return error


MALFORMED: Final = _stored(1, StatusCode.INVALID_ARGUMENT, "etcdserver: request cannot be decoded")
EMPTY_KEY: Final = _stored(2, StatusCode.INVALID_ARGUMENT, "etcdserver: key is not provided")
KEY_NOT_FOUND: Final = _stored(3, StatusCode.INVALID_ARGUMENT, "etcdserver: key not found")
VALUE_PROVIDED: Final = _stored(4, StatusCode.INVALID_ARGUMENT, "etcdserver: value is provided")
LEASE_PROVIDED: Final = _stored(5, StatusCode.INVALID_ARGUMENT, "etcdserver: lease is provided")
TOO_MANY_OPERATIONS: Final = _stored(6, StatusCode.INVALID_ARGUMENT, "etcdserver: too many operations in txn request")
DUPLICATE_KEY: Final = _stored(7, StatusCode.INVALID_ARGUMENT, "etcdserver: duplicate key given in txn request")
INVALID_SORT: Final = _stored(8, StatusCode.INVALID_ARGUMENT, "etcdserver: invalid sort option")
COMPACTED: Final = _stored(9, StatusCode.OUT_OF_RANGE, "etcdserver: mvcc: required revision has been compacted")
FUTURE_REVISION: Final = _stored(
    10, StatusCode.OUT_OF_RANGE, "etcdserver: mvcc: required revision is a future revision"
)
NO_SPACE: Final = _stored(11, StatusCode.RESOURCE_EXHAUSTED, "etcdserver: mvcc: database space exceeded")
LEASE_NOT_FOUND: Final = _stored(12, StatusCode.NOT_FOUND, "etcdserver: requested lease not found")
LEASE_EXISTS: Final = _stored(13, StatusCode.FAILED_PRECONDITION, "etcdserver: lease already exists")
LEASE_TTL_TOO_LARGE: Final = _stored(14, StatusCode.OUT_OF_RANGE, "etcdserver: too large lease TTL")
CORRUPT: Final = _stored(15, StatusCode.DATA_LOSS, "etcdserver: corrupt cluster")
ROOT_USER_MISSING: Final = _stored(16, StatusCode.FAILED_PRECONDITION, "etcdserver: root user does not exist")
ROOT_ROLE_MISSING: Final = _stored(17, StatusCode.FAILED_PRECONDITION, "etcdserver: root user does not have root role")
USER_EMPTY: Final = _stored(18, StatusCode.INVALID_ARGUMENT, "etcdserver: user name is empty")
USER_EXISTS: Final = _stored(19, StatusCode.FAILED_PRECONDITION, "etcdserver: user name already exists")
USER_NOT_FOUND: Final = _stored(20, StatusCode.FAILED_PRECONDITION, "etcdserver: user name not found")
ROLE_EMPTY: Final = _stored(21, StatusCode.INVALID_ARGUMENT, "etcdserver: role name is empty")
ROLE_EXISTS: Final = _stored(22, StatusCode.FAILED_PRECONDITION, "etcdserver: role name already exists")
ROLE_NOT_FOUND: Final = _stored(23, StatusCode.FAILED_PRECONDITION, "etcdserver: role name not found")
ROLE_NOT_GRANTED: Final = _stored(24, StatusCode.FAILED_PRECONDITION, "etcdserver: role is not granted to the user")
PERMISSION_NOT_GIVEN: Final = _stored(25, StatusCode.INVALID_ARGUMENT, "etcdserver: permission not given")
PERMISSION_NOT_GRANTED: Final = _stored(
    26, StatusCode.FAILED_PRECONDITION, "etcdserver: permission is not granted to the role"
)
INVALID_AUTH_MANAGEMENT: Final = _stored(27, StatusCode.INVALID_ARGUMENT, "etcdserver: invalid auth management")
OLD_AUTH_REVISION: Final = _stored(28, StatusCode.INVALID_ARGUMENT, "etcdserver: revision of auth store is old")
"""The write was not applied, because something has changed after the check of its user's rights: some user may have
lost a right, or the lease that the write revokes has other keys now."""
NOT_A_NUMBER: Final = _stored(29, StatusCode.FAILED_PRECONDITION, "the key's value is not a whole number")
NOT_A_WINDOW: Final = "the key's value is not the end of a window; use another key"
"""The text that replaces that of NOT_A_NUMBER if the key of a rate limit's window has a wrong value."""
OVERFLOW: Final = _stored(30, StatusCode.OUT_OF_RANGE, "the result would not fit into 64 bits")
QUOTA_EXCEEDED: Final = _stored(31, StatusCode.RESOURCE_EXHAUSTED, "a prefix would exceed its quota: QUOTA lists them")
QUOTA_OVERLAPS: Final = _stored(32, StatusCode.FAILED_PRECONDITION, "the prefix overlaps another one that has a quota")
QUOTA_OF_ROOT: Final = _stored(33, StatusCode.PERMISSION_DENIED, "only root may change a quota that root has set")
TOO_MANY_QUOTAS: Final = _stored(34, StatusCode.FAILED_PRECONDITION, "the cluster has too many quotas: remove one")
NAME_OF_SHARED_LOCK: Final = _stored(
    35,
    StatusCode.FAILED_PRECONDITION,
    "the name is in use as a read-write lock or a semaphore, which a plain lock would not exclude: use another name",
)
NAME_OF_PLAIN_LOCK: Final = _stored(
    36,
    StatusCode.FAILED_PRECONDITION,
    "the name is in use as a plain lock, election or schedule, which this lock would not exclude: use another name",
)
NAME_OF_OTHER_SHARED_LOCK: Final = _stored(
    37,
    StatusCode.FAILED_PRECONDITION,
    "a semaphore and a read-write lock would not exclude each other, and the other one uses the name: use another name",
)
LOCK_NOT_HELD: Final = _stored(38, StatusCode.FAILED_PRECONDITION, "lost: the lock that guards this write is not held")


def error_of(number: int, details: bytes | None) -> RpcError:
    """The error of a failed operation. Its result has `details` if they say more than those of the constant."""
    return ERRORS[number].new(details=details.decode(errors="replace")) if details else ERRORS[number]
