"""Tests of the shell scripts, used as on a fresh clone, in a directory with a space in its name."""
