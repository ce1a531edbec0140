"""Clients of etcd's API in the simulator, and what they check."""
