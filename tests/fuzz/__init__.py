"""Runs the targets of the fuzzer on their examples (tests/harness/fuzz)."""
