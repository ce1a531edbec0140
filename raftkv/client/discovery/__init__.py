"""Finds the members and their leader, and a route to it. Calls about the cluster itself are sent from here."""
