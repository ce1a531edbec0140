"""With `--include`, a worker logs each refused settlement. Its own warning may be about a take or a watch instead."""

from raftkv.contrib.celery.receiver import Receiver
from raftkv.contrib.common import LOG


def _on_refusal(*arguments, original=Receiver._on_refusal):
    repeats = original(*arguments)
    LOG.info("a settlement is refused")
    return repeats


Receiver._on_refusal = _on_refusal
