"""Converts the state to and from the format of etcd's database, for snapshots and hashes."""
