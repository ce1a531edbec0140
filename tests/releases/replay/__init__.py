"""Replays entries on the last release's state machine (tests/harness/replay)."""
