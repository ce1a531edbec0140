"""Tests of raftkv/cli/cluster."""
