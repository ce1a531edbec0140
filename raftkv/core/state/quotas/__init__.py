"""Limits on the size of prefixes, eviction, and what takes the space."""
