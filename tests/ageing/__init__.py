"""Checks that an old process is as good as a new one (tests/harness/ageing)."""
