"""The project's own API (raft.proto), which the client library uses. Only the leader serves reads and writes.

service.py registers the RPCs. A request of the library passes client_stream.py and stream_requests.py, and then goes to
services/requests/.
"""
