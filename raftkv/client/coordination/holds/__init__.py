"""Leases, and what is held with them: locks, semaphores and elections. Jobs and schedules build on these holds."""
