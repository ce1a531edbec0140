"""Starts nodes on this machine: for `raftkv serve`, the playground, `raftkv.testing`, scripts, benchmarks and tests."""
