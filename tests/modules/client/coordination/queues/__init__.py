"""Tests of raftkv/client/coordination/queues."""
