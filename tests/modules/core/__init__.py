"""Tests of raftkv/core."""
