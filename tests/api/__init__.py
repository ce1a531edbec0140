"""The calls that a node answers."""
