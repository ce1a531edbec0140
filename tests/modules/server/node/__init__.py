"""Tests of raftkv/server/node, and of whole nodes in one process."""
