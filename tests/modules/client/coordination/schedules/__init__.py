"""Tests of raftkv/client/coordination/schedules."""
