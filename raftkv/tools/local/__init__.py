"""Starts nodes on this machine: for `raftkv serve`, `raftkv.testing`, scripts, benchmarks and tests."""
