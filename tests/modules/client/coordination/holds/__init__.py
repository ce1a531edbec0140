"""Tests of raftkv/client/coordination/holds."""
