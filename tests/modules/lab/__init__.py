"""Tests of raftkv/lab."""
