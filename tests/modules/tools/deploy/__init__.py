"""Tests of raftkv/tools/deploy."""
