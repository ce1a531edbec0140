"""Processes that run worker_program.py, each with the library of some release."""

import json
import os
import subprocess
import sys
from contextlib import ExitStack
from pathlib import Path

from tests.support.processes import wait_until

PREFIXES = ("stop", "jobs/", "lock", "semaphore/", "inside", "expiring/", "limit", "rounds/")
"""All keys of the workers begin with one of these."""


class Workers(ExitStack):
    def __init__(self, cluster, client):
        super().__init__()
        self._cluster, self._client, self._processes = cluster, client, {}

    def start(self, name, source, **options):
        """`source` is the folder that has the package, and `options` are arguments of its `Client`."""
        program = Path(__file__).with_name("worker_program.py")
        command = [sys.executable, program, name, json.dumps(options, default=str), *self._cluster.addresses]
        out, err = (self.enter_context(self._file(name, end).open("w")) for end in ("out", "errors"))
        process = subprocess.Popen(command, stdout=out, stderr=err, env={**os.environ, "PYTHONPATH": str(source)})
        self._processes[name] = self.enter_context(process)
        self.callback(process.kill)

    def wait_for_progress(self):
        before = self._rounds()

        def all_go_on():
            assert all(process.poll() is None for process in self._processes.values()), self._errors()
            return all(count > before[name] + 3 for name, count in self._rounds().items())

        wait_until(all_go_on, "all workers go on", 90)

    def stop_and_check(self):
        """No call has failed, each job was done once, and no increment under the lock was lost."""
        client, names = self._client, [*self._processes]
        client.set("stop", "now")
        assert [process.wait(60) for process in self._processes.values()] == [0] * len(names), self._errors()
        done = [line for name in names for line in self._file(name, "out").read_text().splitlines()]
        put = [f"{name}-{number}" for name, count in self._rounds().items() for number in range(count)]
        assert sorted(done) == sorted(put)
        assert [int(value) for value in client.get_many(["locked", "limit"])] == [len(put)] * 2
        assert all(client.ttl(key) for key in ("limit", *(f"expiring/{name}" for name in names)))
        assert client.keys("jobs/") + client.keys("lock/") + client.keys("semaphore/") == []

    def _rounds(self):
        return {name: int(self._client.get(f"rounds/{name}", 0)) for name in self._processes}

    def _file(self, name, end):
        return self._cluster.directory / f"{name}.{end}"

    def _errors(self):
        return "".join(self._file(name, "errors").read_text() for name in self._processes)
