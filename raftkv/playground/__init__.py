"""Runs real replicas in virtual time, lets a learner break them, and shows what Raft does about it."""
