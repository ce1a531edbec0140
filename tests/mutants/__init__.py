"""Checks that each mutant still applies, and tests their runner (tests/harness/mutants)."""
