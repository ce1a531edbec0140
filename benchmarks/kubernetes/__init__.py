"""Runs Kubernetes' own servers on raftkv, or on etcd for comparison: `python -m benchmarks.kubernetes --help`."""
