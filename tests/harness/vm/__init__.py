"""Boots a small virtual machine, and puts load on the nodes in it."""
