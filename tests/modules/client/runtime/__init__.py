"""Tests of the client's threads, and of how it waits and survives interrupts."""
