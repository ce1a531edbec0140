"""Runs the simulator, and tests it (tests/harness/simulation)."""
