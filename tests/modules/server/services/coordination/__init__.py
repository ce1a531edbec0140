"""Tests of raftkv/server/services/coordination."""
