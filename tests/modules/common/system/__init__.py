"""Tests of raftkv/common/system."""
