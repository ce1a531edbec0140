"""Tests of what clients and nodes must agree on."""
