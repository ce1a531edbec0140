"""Tests of raftkv/tools/datadir."""
