"""The load generator with raftkv's `Client`. It has the options of etcd_load.go, and the works `set` and `get`.

It prints `begin` and `end` around the measured time, and then one line of JSON: `seconds`, `operations`,
`latencies_ms` (pairs of a latency and its count) and `acknowledged` (for each caller, the operations that got a
response since the start).
"""

import argparse
import json
import sys
import threading
import time
from array import array
from collections import Counter
from collections.abc import Callable, Sequence
from concurrent.futures import Future
from typing import Any, Final

from benchmarks.work import key, prefix_of, value
from raftkv import Client, Error

_STORED_KEYS: Final = 5000


def parse(words: Sequence[str]) -> argparse.Namespace:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--work", choices=["set", "get"], default="set")
    parser.add_argument("--callers", type=int, default=100)
    parser.add_argument("--value-bytes", type=int, default=100)
    parser.add_argument("--warm-up", type=float, default=0.5)
    parser.add_argument("--seconds", type=float, default=2.0)
    parser.add_argument("--linger", action="store_true", help="go on calling until stdin ends")
    parser.add_argument("addresses", nargs="*")
    return parser.parse_args(words)


class Load:
    """Callers that begin their next operation when the previous one gets a response."""

    def __init__(self, options: argparse.Namespace) -> None:
        self._options = options
        self._latencies = array("d")
        self._acknowledged = [0] * options.callers
        self._errors: list[BaseException] = []

    def start_with_futures(self, caller: int, begin: Callable[[int], Future[Any]]) -> None:
        """`begin` takes the number of the caller's operation."""
        clock, note, acknowledged = time.perf_counter, self._latencies.append, self._acknowledged
        asked = clock()

        def done(future: Future[Any]) -> None:
            nonlocal asked
            if error := future.exception():
                self._errors.append(error)
                return
            now = clock()
            note(now - asked)
            asked = now
            acknowledged[caller] += 1
            try:
                begin(acknowledged[caller]).add_done_callback(done)
            except Error as refusal:
                self._errors.append(refusal)

        begin(0).add_done_callback(done)

    def start_with_thread(self, call: Callable[[int], object]) -> None:
        """The only caller, with blocking calls."""

        def repeat() -> None:
            try:
                while True:
                    asked = time.perf_counter()
                    call(self._acknowledged[0])
                    self._latencies.append(time.perf_counter() - asked)
                    self._acknowledged[0] += 1
            except Error as error:
                self._errors.append(error)

        threading.Thread(target=repeat, daemon=True).start()

    def measure(self) -> None:
        """Wait for the measured time, and print the result. The callers go on until their client is closed."""
        time.sleep(self._options.warm_up)
        print("begin", flush=True)
        began, first = time.perf_counter(), len(self._latencies)
        time.sleep(self._options.seconds)
        while len(self._latencies) == first and not self._errors:  # a stall is a result, not a failure
            time.sleep(0.001)
        seconds, latencies = time.perf_counter() - began, self._latencies[first:]
        if self._errors:
            sys.exit(f"load: {self._errors[0]}")
        print("end", flush=True)
        if self._options.linger:
            sys.stdin.read()
        counts = Counter(float(f"{latency * 1000:.3g}") for latency in latencies)
        result = {"seconds": seconds, "operations": len(latencies), "latencies_ms": list(counts.items())}
        print(json.dumps(result | {"acknowledged": self._acknowledged}), flush=True)


def main() -> None:
    options = parse(sys.argv[1:])
    load, content = Load(options), value("v", options.value_bytes)
    client = Client(options.addresses)
    if options.work == "get":
        keys = [key("r0000/", i) for i in range(_STORED_KEYS)]
        for written in [client.set_async(name, content) for name in keys]:
            written.result()
        for caller in range(options.callers):
            load.start_with_futures(caller, lambda i, own=caller: client.get_async(keys[(i + 50 * own) % _STORED_KEYS]))
    elif options.callers == 1:
        load.start_with_thread(lambda i: client.set(key(prefix_of(0), i), content))
    else:
        for caller in range(options.callers):
            load.start_with_futures(caller, lambda i, own=caller: client.set_async(key(prefix_of(own), i), content))
    load.measure()


if __name__ == "__main__":
    main()
