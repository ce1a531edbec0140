"""Shows from their ids whether two clusters have the same origin, and whether one was forced or restored.

A cluster's id has 16 bytes; those of a founded cluster are random. One that is made from the data of another one keeps
four of them, its *origin*, and has a *generation*, which is higher than that of the former cluster:

    checksum (3) | random (1) | origin (4) | generation (4) | is a copy (1) | mark (3)

The generation is the time of the restore in seconds plus 24 random bits, so that two restores of one backup get
different ids. It does not order the clusters. The mark is a hash of the bytes before it, and tells a generation from
random bytes. The checksum is for datadir/restore.py.
"""

from hashlib import blake2b
from typing import Final

_ORIGIN: Final = slice(4, 8)
_GENERATION: Final = slice(8, 12)
_RANDOM_GENERATIONS: Final = 2**24
_IS_COPY: Final = 12
_HASH_BYTES: Final = 3
TWO_CLUSTERS_ADVICE: Final = (
    "each cluster may have writes that the other lacks, and they can't be merged: stop your programs, save a backup of "
    'each cluster, and then keep one of them, as "Two clusters" in the manual says'
)


def origin_of(cluster_id: bytes) -> bytes:
    """Return the four bytes of the id that a restored or forced cluster inherits from the original cluster; empty for
    an empty id."""
    return cluster_id[_ORIGIN]


def etcd_id_of(cluster_id: bytes) -> int:
    """The id as the headers of etcd's API have it: a 64-bit number other than 0."""
    return int.from_bytes(cluster_id[:8], "big") or 1


def with_origin(random_bytes: bytes, former_id: bytes) -> bytes:
    """Return `random_bytes` with the four bytes that a new cluster inherits from `former_id` (see `origin_of`) in their
    place. If `former_id` is empty, the random bytes stay unchanged."""
    origin = origin_of(former_id) or origin_of(random_bytes)
    return random_bytes[: _ORIGIN.start] + origin + random_bytes[_ORIGIN.stop :]


def successor_id(former_id: bytes, random_bytes: bytes, seconds: int, contents: bytes, is_copy: bool = False) -> bytes:
    """Return the id for a new cluster that is made from the data of the cluster `former_id` (empty if unknown).
    `random_bytes` are 16 random bytes, and `seconds` is the time since 1970. `contents` identifies what the new cluster
    begins with. `is_copy` says that the new cluster has none of the former cluster's addresses."""
    lowest = min(max(seconds, generation_of(former_id) + 1), 2**32 - _RANDOM_GENERATIONS)
    generation = lowest + int.from_bytes(random_bytes[_GENERATION], "big") % _RANDOM_GENERATIONS
    drawn = with_origin(random_bytes, former_id)
    middle = generation.to_bytes(4, "big") + bytes([is_copy])
    return _sealed(drawn[: _GENERATION.start] + middle + drawn[-_HASH_BYTES:], contents)


def is_made_for(cluster_id: bytes, contents: bytes) -> bool:
    """Whether `successor_id` has returned this id for these contents."""
    return cluster_id == _sealed(cluster_id, contents)


def share_origin(one: bytes, other: bytes) -> bool:
    """Whether these are two different clusters whose data have the same origin."""
    return one != other and origin_of(one) == origin_of(other)


def is_derived(cluster_id: bytes) -> bool:
    """Whether force-new-cluster or a restore has made the cluster."""
    return generation_of(cluster_id) > 0


def is_marked_as_copy(cluster_id: bytes) -> bool:
    """Whether the cluster was made from another cluster's data, and has none of that cluster's addresses."""
    return is_derived(cluster_id) and cluster_id[_IS_COPY] == 1


def generation_of(cluster_id: bytes) -> int:
    """Return the id's generation; 0 for a cluster that was founded, or made by version 1.0.0 or earlier."""
    is_marked = cluster_id[-_HASH_BYTES:] == _hash(cluster_id[:-_HASH_BYTES])
    return int.from_bytes(cluster_id[_GENERATION], "big") if is_marked else 0


def _sealed(cluster_id: bytes, contents: bytes) -> bytes:
    middle = cluster_id[_HASH_BYTES:-_HASH_BYTES]
    beginning = _hash(middle + contents) + middle
    return beginning + _hash(beginning)


def _hash(data: bytes) -> bytes:
    return blake2b(data, digest_size=_HASH_BYTES, person=b"cluster id").digest()
