"""Tests of raftkv/server/services/users."""
