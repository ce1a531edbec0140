"""Tests of raftkv/server/services/requests."""
