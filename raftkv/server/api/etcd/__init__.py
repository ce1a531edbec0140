"""Serves etcd's v3 API on every member."""
