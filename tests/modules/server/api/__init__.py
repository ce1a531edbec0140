"""The calls that a node serves."""
