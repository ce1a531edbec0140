"""Lets other threads run during long work."""

import io
import time
from collections.abc import Callable, Iterable, Iterator
from typing import Final

_PIECE: Final = 1000
"""Changing this needs a new version of the state machine. If a transaction deletes a queue and also writes one of its
keys, the size of the pieces decides whether that key stays."""


def let_others_run() -> None:
    """Release the interpreter's lock for a moment. Long work should call this about every millisecond.

    Compiled code never releases the interpreter's lock by itself. Plain Python does after 5 ms, but a write or a
    heartbeat needs the lock again after each system call, and would wait each time. Without any sleep, this thread
    would often get the lock back before another one has woken up.
    """
    time.sleep(0.00005)


def in_pieces[T](items: list[T], pause: Callable[[], None]) -> Iterator[list[T]]:
    """Yield the items, a thousand at a time, and call `pause` after each piece."""
    for begin in range(0, len(items), _PIECE):
        yield items[begin : begin + _PIECE]
        pause()


def join_slowly(pieces: Iterable[bytes]) -> bytes:
    """Join pieces as they are made, with pauses. Unlike `bytes.join`, this needs the memory only once."""
    whole = io.BytesIO()
    for number, piece in enumerate(pieces):
        if number > 1:
            let_others_run()
        whole.write(piece)
    return whole.getvalue()
