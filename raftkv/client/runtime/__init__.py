"""The client's threads, coroutines and clock, and the ways to wait for them. Nothing here knows of a cluster."""
