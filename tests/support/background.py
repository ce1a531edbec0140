"""Repeats an action in another thread during a block."""

import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager


@contextmanager
def repeating(action, pause):
    """Call `action` with pauses of `pause` seconds. If it raises an exception, so does the end of the block."""
    has_ended = threading.Event()

    def repeat():
        while not has_ended.wait(pause):
            action()

    with ThreadPoolExecutor(1) as pool:
        repeater = pool.submit(repeat)
        try:
            yield
        finally:
            has_ended.set()
        repeater.result()
