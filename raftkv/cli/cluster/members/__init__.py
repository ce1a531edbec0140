"""Asks the running members, with the administrator's profile."""
