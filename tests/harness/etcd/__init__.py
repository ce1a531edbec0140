"""Sends the same requests to etcd and to raftkv, and has the programs that use etcd's own clients."""
