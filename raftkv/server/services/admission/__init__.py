"""Decides whether a member takes on a request: by its own state, the size of the request, and its memory budgets."""
