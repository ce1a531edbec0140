"""Leases, locks, semaphores, elections, work queues and schedules."""
