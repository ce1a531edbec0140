"""The command TOP, which shows Raft at work in a terminal."""
