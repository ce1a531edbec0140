"""With `--include`, a worker logs each refused settlement. Its own warning may be about a take or a watch instead."""

from raftkv.client.internal import Dispatcher
from raftkv.contrib.common import LOG


def _note_refusal(*arguments, original=Dispatcher._note_refusal):
    repeats = original(*arguments)
    LOG.info("a settlement is refused")
    return repeats


Dispatcher._note_refusal = _note_refusal
