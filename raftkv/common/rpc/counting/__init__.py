"""Counts calls, their bytes and their time, for limits and for metrics."""
