"""Watches and mirrors (up-to-date copies) of keys. All those of a client share one connection."""
