"""The settings that `raftkv setup` gives every node, under systemd, Compose and Kubernetes alike."""

from typing import Final, NamedTuple

from raftkv.server.config.memory import largest_state
from raftkv.tools.deploy.folder import CLIENT_CA, PEER_CA, REVOCATION_LISTS

INSTALLED: Final = "/etc/raftkv"
"""Where a node finds the files of its folder."""
TLS_FILES: Final = {
    "TLS_CERT": "server.pem",
    "TLS_KEY": "server.key",
    "TLS_CA": f"{CLIENT_CA}.pem",
    "PEER_TLS_CERT": "peer.pem",
    "PEER_TLS_KEY": "peer.key",
    "PEER_TLS_CA": f"{PEER_CA}.pem",
    "TLS_CRL": REVOCATION_LISTS[CLIENT_CA],
    "PEER_TLS_CRL": REVOCATION_LISTS[PEER_CA],
}
MIN_MEMORY: Final = 768 << 20
MAX_MEMORY: Final = 2 << 40


class Limits(NamedTuple):
    """A node's limits for its state, its history and its unsent responses, in bytes."""

    state: int
    history: int
    unsent: int

    @property
    def snapshot(self) -> int:
        """The size of the largest snapshot or backup."""
        return self.state + self.history

    @property
    def disk(self) -> int:
        """The disk space that a full node needs."""
        return 10 * self.snapshot


def limits_for(memory: int) -> Limits:
    """Return the limits with which a full node needs this much memory."""
    unsent = min(memory // 32, 256 << 20)
    history = min(largest_state(memory, 0, unsent) / 5, 512 << 20)
    return Limits(*(int(size) >> 20 << 20 for size in (largest_state(memory, history, unsent), history, unsent)))


def common_settings(memory: int) -> dict[str, str]:
    """Return the settings of a node with this much memory, without the prefix RAFTKV_."""
    limits = limits_for(memory)
    return {
        "FOUNDING": "init",
        "CLIENT_CERTS": "required",
        **{key: f"{INSTALLED}/{name}" for key, name in TLS_FILES.items()},
        "MAX_STATE_BYTES": f"{limits.state >> 20}MiB",
        "MAX_HISTORY_BYTES": f"{limits.history >> 20}MiB",
        # 10min is the default retention. It is set explicitly because, with only MAX_HISTORY_BYTES set, a node keeps
        # all revisions that fit into that limit.
        "HISTORY_RETENTION": "10min",
        "MAX_UNSENT_BYTES": f"{limits.unsent >> 20}MiB",
    }
