"""Checks who calls a method, and whether that user may, while authentication is on."""
