"""Tests of raftkv/server/node/monitors."""
