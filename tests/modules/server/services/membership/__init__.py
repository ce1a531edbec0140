"""Tests of raftkv/server/services/membership."""
