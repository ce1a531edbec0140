"""The errors of requests in etcd's API. Status and text are the same as etcd's, since clients check both. Only
MALFORMED and the errors of an INCREMENT do not exist in etcd."""

from __future__ import annotations

from enum import Enum
from typing import Final

_INVALID_ARGUMENT, _NOT_FOUND, _RESOURCE_EXHAUSTED, _FAILED_PRECONDITION, _OUT_OF_RANGE, _DATA_LOSS = 3, 5, 8, 9, 11, 15


class RequestError(Enum):
    """An error that depends only on the state and the request: (number, gRPC status, text).

    Sessions and snapshots store the numbers, so the meaning of a number must never change.
    """

    MALFORMED = (1, _INVALID_ARGUMENT, "etcdserver: request cannot be decoded")
    EMPTY_KEY = (2, _INVALID_ARGUMENT, "etcdserver: key is not provided")
    KEY_NOT_FOUND = (3, _INVALID_ARGUMENT, "etcdserver: key not found")
    VALUE_PROVIDED = (4, _INVALID_ARGUMENT, "etcdserver: value is provided")
    LEASE_PROVIDED = (5, _INVALID_ARGUMENT, "etcdserver: lease is provided")
    TOO_MANY_OPERATIONS = (6, _INVALID_ARGUMENT, "etcdserver: too many operations in txn request")
    DUPLICATE_KEY = (7, _INVALID_ARGUMENT, "etcdserver: duplicate key given in txn request")
    INVALID_SORT = (8, _INVALID_ARGUMENT, "etcdserver: invalid sort option")
    COMPACTED = (9, _OUT_OF_RANGE, "etcdserver: mvcc: required revision has been compacted")
    FUTURE_REVISION = (10, _OUT_OF_RANGE, "etcdserver: mvcc: required revision is a future revision")
    NO_SPACE = (11, _RESOURCE_EXHAUSTED, "etcdserver: mvcc: database space exceeded")
    LEASE_NOT_FOUND = (12, _NOT_FOUND, "etcdserver: requested lease not found")
    LEASE_EXISTS = (13, _FAILED_PRECONDITION, "etcdserver: lease already exists")
    LEASE_TTL_TOO_LARGE = (14, _OUT_OF_RANGE, "etcdserver: too large lease TTL")
    CORRUPT = (15, _DATA_LOSS, "etcdserver: corrupt cluster")
    ROOT_USER_MISSING = (16, _FAILED_PRECONDITION, "etcdserver: root user does not exist")
    ROOT_ROLE_MISSING = (17, _FAILED_PRECONDITION, "etcdserver: root user does not have root role")
    USER_EMPTY = (18, _INVALID_ARGUMENT, "etcdserver: user name is empty")
    USER_EXISTS = (19, _FAILED_PRECONDITION, "etcdserver: user name already exists")
    USER_NOT_FOUND = (20, _FAILED_PRECONDITION, "etcdserver: user name not found")
    ROLE_EMPTY = (21, _INVALID_ARGUMENT, "etcdserver: role name is empty")
    ROLE_EXISTS = (22, _FAILED_PRECONDITION, "etcdserver: role name already exists")
    ROLE_NOT_FOUND = (23, _FAILED_PRECONDITION, "etcdserver: role name not found")
    ROLE_NOT_GRANTED = (24, _FAILED_PRECONDITION, "etcdserver: role is not granted to the user")
    PERMISSION_NOT_GIVEN = (25, _INVALID_ARGUMENT, "etcdserver: permission not given")
    PERMISSION_NOT_GRANTED = (26, _FAILED_PRECONDITION, "etcdserver: permission is not granted to the role")
    INVALID_AUTH_MANAGEMENT = (27, _INVALID_ARGUMENT, "etcdserver: invalid auth management")
    OLD_AUTH_REVISION = (28, _INVALID_ARGUMENT, "etcdserver: revision of auth store is old")
    NOT_A_NUMBER = (29, _FAILED_PRECONDITION, "the key's value is not a whole number")
    OVERFLOW = (30, _OUT_OF_RANGE, "the result would not fit into 64 bits")

    def __init__(self, number: int, status: int, text: str) -> None:
        self.number = number
        self.status = status
        self.text = text


ERRORS: Final = {error.number: error for error in RequestError}


class RequestFailed(Exception):
    """The request has failed, and has changed nothing."""

    def __init__(self, error: RequestError) -> None:
        super().__init__(error.text)
        self.error = error
