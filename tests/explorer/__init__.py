"""Runs the explorer, and tests it (tests/harness/explorer)."""
