"""Leases, locks, semaphores and elections."""
