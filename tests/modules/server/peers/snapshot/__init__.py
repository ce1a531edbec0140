"""Tests of raftkv/server/peers/snapshot."""
