"""Runs the real algorithm and peers/belonging/ through the orders of an operator's moves."""
