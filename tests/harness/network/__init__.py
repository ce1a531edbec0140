"""Builds networks with faults from Linux's namespaces."""
