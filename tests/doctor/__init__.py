"""Tests of the checks of DOCTOR. tests/cli/test_doctor.py runs the command."""
