"""Counts the Python calls of one operation, beside the last release."""
