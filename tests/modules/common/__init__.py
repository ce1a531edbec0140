"""Tests of raftkv/common."""
