"""Tests of the simulator's programs and of their checks."""
