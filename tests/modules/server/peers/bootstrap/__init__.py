"""Tests of raftkv/server/peers/bootstrap."""
