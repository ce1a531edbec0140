"""Carries the messages of Raft between members."""
