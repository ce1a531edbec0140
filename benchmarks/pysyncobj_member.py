"""A member of a PySyncObj cluster. PySyncObj's clients are its members, so the leader also generates the load.

    python -m benchmarks.pysyncobj_member OWN_ADDRESS OTHER_ADDRESS ...

It reads lines from stdin: `leader` asks whether it leads, and any other line has the options of load.py. It has
PySyncObj's default settings, and so writes nothing to disk.
"""

import sys
from concurrent.futures import Future
from typing import Any

import pysyncobj

from benchmarks.load import Load, parse, start_writers


class Store(pysyncobj.SyncObj):
    """A replicated dict."""

    def __init__(self, own: str, others: list[str]) -> None:
        super().__init__(own, others)
        self.values: dict[bytes, bytes] = {}

    @pysyncobj.replicated
    def put(self, key: bytes, value: bytes) -> None:
        self.values[key] = value

    def set_async(self, key: bytes, value: bytes) -> Future[None]:
        future: Future[None] = Future()

        def done(_: Any, error: int) -> None:
            if error:
                future.set_exception(ConnectionError(f"PySyncObj's failure {error}"))
            else:
                future.set_result(None)

        self.put(key, value, callback=done)
        return future


def main(own: str, *others: str) -> None:
    store = Store(own, list(others))
    for line in sys.stdin:
        if line == "leader\n":
            print(store.isReady() and str(store._getLeader()) == own, flush=True)
        else:
            options = parse(line.split())
            load = Load(options)
            start_writers(load, options, store.set_async)
            load.measure()


if __name__ == "__main__":
    main(*sys.argv[1:])
