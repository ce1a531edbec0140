"""Tests of raftkv/state/coordination and of state/operations.py, which calls it."""
