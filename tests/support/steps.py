"""Runs jobs that work in steps."""


def finish(steps):
    """Run a generator to its end, and return its result."""
    try:
        while True:
            next(steps)
    except StopIteration as end:
        return end.value
