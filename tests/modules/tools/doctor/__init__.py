"""Tests of the checks of DOCTOR. tests/modules/tools/doctor/test_command.py runs the command."""
