"""Runs the real algorithm and peers/bootstrap/ through the orders of an operator's moves.

The members settle after each move. Situations that differ only in terms, indexes and names are explored once. To expose
hidden assumptions, the clock runs backwards between restores, and each program also runs with TLS that refuses unknown
hosts.
"""
