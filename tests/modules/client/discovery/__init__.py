"""Tests of how the client finds the leader, and a route to it."""
