"""Transfers a snapshot from the leader to a follower (InstallSnapshot). Begin with protocol.py."""
