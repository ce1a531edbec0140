"""Runs a lab solution as a real gRPC process. Begin with node.py, which part2_node.py extends for the second part."""
