"""Serves locks, elections and work queues, and lets clients wait for them."""
