"""Tests of the checker of linearizability (tests/harness/linearizability)."""
