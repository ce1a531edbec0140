"""Tests of raftkv/server/web."""
