"""Tests of raftkv/lab/runner."""
