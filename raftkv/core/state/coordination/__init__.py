"""Locks and work queues in the state machine: their operations, and the indexes that these need."""
