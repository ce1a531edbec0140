"""Carries the messages of Raft between members: sender.py is one end, and receiver.py the other."""
