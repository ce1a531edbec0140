"""The Python code that scripts/generate.sh generates from the .proto files: raft.proto at the top of the repository,
and those in etcd/ and standard/. Only pool.py is written by hand.

Protobuf knows raft.proto as `raftkv/wire/raft.proto`, and in a pool of its own, so that neither the file nor its
messages collide with those of another package. The other files have packages that begin with `raftkv`.
"""
