"""Reaches the machines and their nodes through the system's ssh, with one connection for each machine."""
