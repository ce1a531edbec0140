"""Runs the nemesis on real processes, and tests it (tests/harness/nemesis)."""
