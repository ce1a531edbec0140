"""The state machine: keys and client sessions, and their encoding in the log and in snapshots."""
