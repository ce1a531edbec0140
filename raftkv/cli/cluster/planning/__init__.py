"""Decides, without I/O, which steps bring a cluster to its folder: for `raftkv apply`, and for `setup` to print."""
