"""Tests of raftkv/server/services/kv."""
