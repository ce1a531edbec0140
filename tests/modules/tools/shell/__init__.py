"""Tests of raftkv/tools/shell."""
