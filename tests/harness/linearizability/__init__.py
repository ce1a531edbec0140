"""Checks that a history of calls is linearizable."""
