"""Converts revisions. The state machine counts them from 0; etcd's API, and so the client library, from 1."""


def to_etcd(revision: int) -> int:
    return revision + 1


def from_etcd(revision: int) -> int:
    return revision - 1
