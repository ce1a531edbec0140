"""Asks the peers over the network, and passes their responses to the decisions in the folder above."""
