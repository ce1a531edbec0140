"""Tests of raftkv/server/peers/transport."""
