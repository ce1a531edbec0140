"""Runs the real algorithm and peers/belonging.py through the orders of an operator's moves."""
