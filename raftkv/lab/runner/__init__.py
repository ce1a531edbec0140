"""Runs a lab solution as a real gRPC process. Begin with node.py."""
