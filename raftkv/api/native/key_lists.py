"""Sorts and encodes the response to KEYS in short steps. In one step, a million keys would hold the interpreter's lock
for longer than an election timeout."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from typing import Final

from raftkv.state.key_index import sorted_in_pieces
from raftkv.state.pauses import let_others_run
from raftkv.wire import raft_pb2 as wire

_STEP_KEYS: Final = 2000


def keys_with_prefix(keys: Sequence[bytes], prefix: bytes) -> list[bytes]:
    """Sorted."""
    found: list[bytes] = []
    for begin in range(0, len(keys), _STEP_KEYS):
        if begin:
            let_others_run()
        found += [key for key in keys[begin : begin + _STEP_KEYS] if key.startswith(prefix)]
    return sorted_in_pieces(found, let_others_run)


def encode_with_keys(keys: Sequence[bytes], reply: wire.ClientReply | wire.ServeClientReply) -> Iterator[bytes]:
    """Encode the reply with the keys as its field `values`, in pieces."""
    yield reply.SerializeToString()
    for begin in range(0, len(keys), _STEP_KEYS):
        yield type(reply)(values=keys[begin : begin + _STEP_KEYS]).SerializeToString()
