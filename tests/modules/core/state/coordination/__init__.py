"""Tests of raftkv/core/state/coordination and of state/operations.py, which calls it."""
