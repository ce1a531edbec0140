"""Asks the running members as the administrator, and compares their answers with what is recorded."""
