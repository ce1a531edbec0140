"""Describes the limits at which a node keeps refusing clients until an operator acts, and their fixes.

The node's log, its clients and DOCTOR share these texts.
"""

from typing import Final, NamedTuple


class ClientLimit(NamedTuple):
    what: str
    fix: str


_MORE_FILES: Final = "raise the node's hard limit of open files (LimitNOFILE, ulimit -Hn)"
CLIENT_LIMITS: Final = {
    "leases": ClientLimit("leases", "revoke unused leases, let keys share a lease, or raise MAX_STATE_BYTES"),
    "watches": ClientLimit("watches", "cancel unused watches, or raise MAX_WATCHES"),
    "client_streams": ClientLimit("streams of the Python library", "close unused clients, or raise MAX_CLIENT_STREAMS"),
    "other_streams": ClientLimit("streams of etcd's API", "end unused streams, or raise MAX_CLIENT_STREAMS"),
    "connections": ClientLimit("connections", f"close unused clients, give a small node more memory, or {_MORE_FILES}"),
    "connections_per_address": ClientLimit(
        "connections from one address", f"close unused clients, raise MAX_CONNECTIONS_PER_ADDRESS, or {_MORE_FILES}"
    ),
    "open_files": ClientLimit("open files", f"{_MORE_FILES}, or that of its system (fs.file-max)"),
}
"""The label `limit` of the metrics `raftkv_limit_*` -> what has run out, and the fix."""
LEASES_FIX_WITHOUT_MEMORY: Final = "revoke unused leases, let keys share a lease, or give the members more memory"
"""Replaces the fix for leases if a higher MAX_STATE_BYTES would not fit into the memory."""
EXCEEDS_MEMORY: Final = "does not fit into the member's memory"
"""Part of the error for a response that is too large for a small node. The client then reads the keys in pages."""
TOO_MANY_COMPARISONS: Final = "earlier transactions of this client's batch compare the same keys too often"
"""The beginning of the reason for refusing a transaction that would be allowed alone. A view's `clear` repeats it."""
TOO_MANY_WATCHES: Final = "too many watches"
"""The beginning of the reason if a watch is refused at the limit. Clients recognize the refusal by this text, since the
watch's response has no status code."""
