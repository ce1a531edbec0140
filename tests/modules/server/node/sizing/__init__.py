"""Tests of raftkv/server/node/sizing."""
