"""Settings for clusters of real processes."""

SECURED_GRPCIO = {"TRANSPORT": "grpcio", "CLIENT_CERTS": "required"}
"""With TLS_CERT, TLS_KEY and TLS_CA, members then use TLS on grpcio."""
STEADY = {"ELECTION_TIMEOUT": 5, "PEER_TIMEOUT": 10}
"""For tests whose leader must stay the leader although the machine is busy.

A new cluster, a transfer and the successor of a killed leader do not wait for the election timeout. A restart of all
nodes and the successor of a paused leader do, and an etcd lease lasts at least one and a half of them.
"""

FAIRLY_STEADY = {"ELECTION_TIMEOUT": 2.5}
"""The same for tests that have to wait for the election timeout, as after a restart of all nodes or for `raftkv init`.
An election gives a change of members or users an unknown outcome."""
