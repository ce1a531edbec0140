"""Many workers of one queue, each a thread, with the default lease and timeout.

    python -m tests.harness.nemesis.fleet_program URL QUEUE WORKERS CLIENTS LOG GATE...

A worker appends `began JOB .` to LOG, holds the job while its gate is locked, and appends `acked JOB .` afterwards.
The gates are files, and the workers take them in turn. The program ends when its standard input does.
"""

import fcntl
import logging
import os
import sys
import threading
from itertools import cycle

from raftkv import Client


def work(client: Client, name: str, log: str, gate: str, has_job: threading.Event) -> None:
    with open(log, "a", buffering=1) as told, open(gate) as locked:
        queue = client.queue(name)
        while True:
            with queue.take(through_outages=True) as job:
                told.write(f"began {job.value} .\n")
                has_job.set()
                fcntl.flock(locked, fcntl.LOCK_SH)
            told.write(f"acked {job.value} .\n")


def end_with_input() -> None:
    sys.stdin.read()
    os._exit(0)


def main(url: str, name: str, workers: str, clients: str, log: str, *gates: str) -> None:
    logging.basicConfig(filename=f"{log}.warnings", format="%(asctime)s %(process)d %(message)s")
    (ending := threading.Thread(target=end_with_input)).start()
    opened = [Client(url) for _ in range(int(clients))]
    for _, client, gate in zip(range(int(workers)), cycle(opened), cycle(gates)):
        has_job = threading.Event()
        threading.Thread(target=work, args=(client, name, log, gate, has_job)).start()
        has_job.wait()
    ending.join()


if __name__ == "__main__":
    main(*sys.argv[1:])
