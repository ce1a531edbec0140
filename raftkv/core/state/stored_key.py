"""Finds the object that a dict holds as its key, so that an index can share it instead of keeping a copy."""

from collections.abc import Container


class _Probe:
    """A lookup key that captures the equal key that a dict holds. A dict has no method that returns its key, but it
    passes the key to `__eq__`."""

    def __init__(self, key: bytes) -> None:
        self.key = key

    def __hash__(self) -> int:
        return hash(self.key)

    def __eq__(self, other: object) -> bool:
        if not isinstance(other, bytes) or other != self.key:
            return False
        self.key = other
        return True


def stored_key(key: bytes, *dicts: Container[object]) -> bytes:
    probe = _Probe(key)
    return probe.key if any(probe in each for each in dicts) else key
