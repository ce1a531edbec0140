"""Converts the state to the format of etcd's database, for snapshots and hashes."""
