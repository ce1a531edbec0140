"""Tests of raftkv/server/services/admission."""
