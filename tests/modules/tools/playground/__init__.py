"""Tests of raftkv/tools/playground."""
