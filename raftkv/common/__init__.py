"""What the server and the client library both need.

    protocol/   what they must agree on: operations and their encoding, errors, limits, addresses and keys of locks
    rpc/        the gRPC transport, which knows nothing of Raft or of keys
    system/     the operating system and the terminal: clocks, timed waits, sockets, text files and shell quoting

Begin with protocol/operations.py. The code that is generated from the .proto files is in raftkv/wire.
"""
