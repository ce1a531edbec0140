"""How a client that can't reach the leader asks another member to relay a call (api/relay)."""

from typing import Final

HEADER: Final = "raftkv-relay"
"""With this header, a follower relays the call to the leader. The leader ignores it, unless it has been deposed."""
ENDED: Final = "the relay to member"
"""The beginning of a follower's error if its own connection to the leader has failed."""
PING: Final = "Ping"
"""The `ClientRequest.call` that checks the whole route to a member. The response has the member's status, and waits for
no disk and no quorum."""
PATHS: Final = frozenset(
    [
        "/RaftNode/ServeClient",
        "/RaftNode/ServeClientStream",
        "/RaftNode/Status",
        "/RaftNode/Backup",
        "/RaftNode/TransferLeadership",
        "/RaftNode/ChangeMembership",
        "/etcdserverpb.Watch/Watch",
    ]
)
"""The methods that are relayed. A follower serves the others itself, so no password passes between members."""
