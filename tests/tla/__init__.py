"""Tests of the trace validation (tests/harness/tla)."""
