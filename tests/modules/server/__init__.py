"""Tests of raftkv/server."""
