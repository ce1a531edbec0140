"""Tests of `raftkv-etcd`."""
