"""Uses a queue, a lock, a semaphore and times to live, with the library of 1.0.0 or a later one, until the key `stop`
exists. Arguments: a name, options of the client as JSON, and addresses. Prints the jobs that it has done, and fails
at any error."""

import json
import sys

from raftkv import Client


def work(client, name):
    queue, rounds = client.queue("jobs", ttl=60), 0
    while not client.get("stop"):
        queue.put(f"{name}-{rounds}")
        with queue.take() as job:
            print(job.value)
        with client.lock("lock", ttl=60):
            client.set("locked", str(int(client.get("locked") or 0) + 1))
        with client.semaphore("semaphore", 2, ttl=60):
            assert client.incr("inside") <= 2
            client.incr("inside", -1)
        client.put(f"expiring/{name}", "", ttl=600)
        client.incr("limit", ttl=600)
        rounds = client.incr(f"rounds/{name}")


if __name__ == "__main__":
    with Client(sys.argv[3:], timeout=60, **json.loads(sys.argv[2])) as client:
        work(client, sys.argv[1])
