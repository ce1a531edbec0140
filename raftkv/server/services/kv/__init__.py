"""Reads and writes keys, ranges and transactions, and manages their history and their space."""
