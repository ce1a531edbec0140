"""The project's own API (raft.proto), which the client library uses. Only the leader serves reads and writes."""
