"""Measures the cost of a function by counts, which do not depend on the machine's speed or load."""

import sys
import tracemalloc


def lines_run(work):
    """Return how many lines of Python the function runs in this thread."""
    count = 0

    def trace(frame, event, argument):
        nonlocal count
        count += event == "line"
        return trace

    previous = sys.gettrace()
    sys.settrace(trace)
    try:
        work()
    finally:
        sys.settrace(previous)
    return count


def peak_bytes(work):
    """Return the most memory that Python has allocated at once during the function."""
    tracemalloc.start()
    try:
        work()
        return tracemalloc.get_traced_memory()[1]
    finally:
        tracemalloc.stop()
