"""Measures what Python programs call all day: times to live, counters, locks and queues."""
