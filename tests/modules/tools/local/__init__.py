"""Tests of raftkv/tools/local."""
