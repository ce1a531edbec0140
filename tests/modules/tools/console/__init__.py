"""Tests of raftkv/tools/console."""
