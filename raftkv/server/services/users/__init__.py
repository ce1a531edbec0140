"""Manages users, roles and passwords. auth/ checks the callers."""
