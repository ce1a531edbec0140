"""What is done to Kubernetes and its store, and what counts as a fault."""

import json
import sys
import threading
import time
from collections import Counter
from collections.abc import Callable, Iterable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from http.client import HTTPException
from itertools import count, takewhile
from typing import Final

from benchmarks.clusters import MEMBERS, EtcdApiCluster
from benchmarks.kubernetes.api import Fault, PagedList
from benchmarks.kubernetes.servers import ControlPlane
from benchmarks.machine import cpu_seconds, memory_mb

OBJECT_BYTES: Final = 10_000
_WRITERS: Final = 16
_WRITERS_DURING_RESTARTS: Final = 2
_MOST_FAULTS: Final = 100
_SHOWN_FAULTS: Final = 5
_PAGE_OBJECTS: Final = 500
_WRITES_PER_PAGE: Final = 250
"""Lists advance with the writes and not with the clock, so that each store gets the same work."""

_CONFIG_MAPS: Final = "/api/v1/namespaces/default/configmaps"
_SECRETS: Final = "/api/v1/namespaces/default/secrets"
_PODS: Final = "/api/v1/namespaces/default/pods"
_DEPLOYMENTS: Final = "/apis/apps/v1/namespaces/default/deployments"
_LABELS: Final = {"app": "example"}
_DEPLOYMENT: Final = {
    "metadata": {"name": "example"},
    "spec": {
        "replicas": 3,
        "selector": {"matchLabels": _LABELS},
        "template": {"metadata": {"labels": _LABELS}, "spec": {"containers": [{"name": "main", "image": "none"}]}},
    },
}


class Scenario:
    def __init__(self, cluster: EtcdApiCluster, servers: ControlPlane, objects: int) -> None:
        self._cluster, self._servers, self._api, self._objects = cluster, servers, servers.api, objects
        self._list = PagedList(self._api, _CONFIG_MAPS, _PAGE_OBJECTS)
        self._list_lock = threading.Lock()
        self._slow_lists: list[PagedList] = []
        """Each is continued after every step, to see how long old revisions are kept."""
        self._term = 0
        self.figures: dict[str, str] = {}
        self.faults: list[str] = []

    def run(self) -> None:
        """Fills `figures` and `faults`. It goes on after a fault, unless a step can't be completed."""
        self._term = self._read_term()
        steps = {
            "start Kubernetes": self._start,
            f"create {self._objects:,} objects": self._create,
            "overwrite a tenth of them": self._overwrite,
            "restart kube-apiserver": self._restart_apiserver,
            "restart each member": self._restart_members,
            "list all objects, delete the Deployment": self._finish,
        }
        for name, step in steps.items():
            began, known = time.monotonic(), len(self.faults)
            try:
                step()
                self._check()
            except (Fault, RuntimeError, OSError, HTTPException) as fault:
                self.faults.append(str(fault))
                return
            finally:
                print(f"{name}: {time.monotonic() - began:.0f} s", file=sys.stderr)
                for text, times in Counter(self.faults[known:]).most_common(_SHOWN_FAULTS):
                    print(f"  FAULT: {text}" + f" ({times} times)" * (times > 1), file=sys.stderr)

    # ---- the steps ---------------------------------------------------------------------------------------------------

    def _start(self) -> None:
        self._servers.start()
        self._servers.wait_for(lambda: self._api.is_ok("/api/v1/namespaces/default"), "the namespace exists")
        self._api.post(_DEPLOYMENTS, _DEPLOYMENT)
        self._servers.wait_for(lambda: len(self._api.get(_PODS)["items"]) == 3, "the Deployment has its Pods")

    def _create(self) -> None:
        def create(i: int) -> None:
            self._api.write_config_map("POST", _CONFIG_MAPS, _name(i), _content())
            if i == self._objects // 20 + 100:
                self._begin_slow_list()

        pids = self._cluster.pids()
        began, cpu_before = time.monotonic(), sum(map(cpu_seconds, pids))
        self._write(create, range(self._objects), _WRITERS)
        self.figures["objects created a second"] = f"{self._objects / (time.monotonic() - began):,.0f}"
        self.figures["CPU time of the members meanwhile"] = f"{sum(map(cpu_seconds, pids)) - cpu_before:.1f} s"
        self.figures["memory of the largest member then"] = f"{max(map(memory_mb, pids)):,.0f} MB"
        self._begin_slow_list()

    def _overwrite(self) -> None:
        self._write(self._update, range(self._objects // 10), _WRITERS)

    def _restart_apiserver(self) -> None:
        self._check_server_errors()  # the counts are lost with the process
        began = time.monotonic()
        self._servers.restart_apiserver()
        self.figures["restart of kube-apiserver"] = f"{time.monotonic() - began:.0f} s"
        self._servers.resume_controller_manager()

    def _restart_members(self) -> None:
        with self._api.watch(_SECRETS) as events:
            with self._updates():
                for member in range(MEMBERS):
                    self._restart_member(member)
            self._api.post(_SECRETS, {"metadata": {"name": "last"}})
            event = events.readline()
        if not event or json.loads(event)["type"] != "ADDED":
            self.faults.append(f"the watch of a quiet resource has ended: {event.decode().strip()[:300]}")

    def _restart_member(self, member: int) -> None:
        cluster = self._cluster
        self._check_elections()
        was_leader = cluster.leader() == member
        cluster.stop(member)
        cluster.start()
        index = int(cluster.status(cluster.leader()).get("raftIndex", 0))
        self._servers.wait_for(
            lambda: int(cluster.status(member).get("raftAppliedIndex", 0)) >= index, "the member has caught up"
        )
        self._check_elections(asked_for=int(was_leader))

    def _finish(self) -> None:
        self._api.call("DELETE", f"{_DEPLOYMENTS}/example")
        whole = PagedList(self._api, _CONFIG_MAPS, _PAGE_OBJECTS)
        while not whole.is_over:
            whole.read_page()
        if missing := set(map(_name, range(self._objects))) - whole.names:
            self.faults.append(f"{len(missing):,} objects are missing")
        self._servers.wait_for(lambda: not self._api.get(_PODS)["items"], "the Deployment's Pods are deleted")
        self._check_server_errors()

    # ---- the load ----------------------------------------------------------------------------------------------------

    def _write(self, write: Callable[[int], None], numbers: Iterable[int], writers: int) -> None:
        """Call `write` for each number, and read pages of a list meanwhile."""
        remaining = iter(numbers)
        lock = threading.Lock()

        def take() -> int | None:
            with lock:
                if len(self.faults) >= _MOST_FAULTS:
                    raise Fault("given up after so many faults")
                return next(remaining, None)

        def work() -> None:
            for i in iter(take, None):
                with self._noting_faults():
                    write(i)
                    if i % _WRITES_PER_PAGE == 0:
                        self._read_page()

        with ThreadPoolExecutor(writers) as threads:
            try:
                for worker in [threads.submit(work) for _ in range(writers)]:
                    worker.result()
            finally:
                remaining = iter(())  # after Ctrl-C

    def _update(self, i: int) -> None:
        name = _name(i % self._objects)
        self._api.write_config_map("PUT", f"{_CONFIG_MAPS}/{name}", name, _content())

    @contextmanager
    def _updates(self) -> Iterator[None]:
        ended = threading.Event()
        numbers = takewhile(lambda _: not ended.is_set(), count())
        with ThreadPoolExecutor(1) as thread:
            writing = thread.submit(self._write, self._update, numbers, _WRITERS_DURING_RESTARTS)
            try:
                yield
            finally:
                ended.set()
            writing.result()

    def _read_page(self) -> None:
        with self._list_lock:
            if self._list.is_over:
                self._list = PagedList(self._api, _CONFIG_MAPS, _PAGE_OBJECTS)
            self._list.read_page()

    def _begin_slow_list(self) -> None:
        slow = PagedList(self._api, _CONFIG_MAPS, 1)
        slow.read_page()
        self._slow_lists.append(slow)

    # ---- the checks --------------------------------------------------------------------------------------------------

    @contextmanager
    def _noting_faults(self) -> Iterator[None]:
        try:
            yield
        except Fault as fault:
            self.faults.append(str(fault))

    def _check(self) -> None:
        self._servers.check_running()
        self._check_elections()
        for slow in self._slow_lists:
            if not slow.is_over:
                with self._noting_faults():
                    slow.read_page()

    def _check_server_errors(self) -> None:
        self.faults += [f"kube-apiserver has responded with 500: {line}" for line in self._api.server_errors()]

    def _read_term(self) -> int:
        self._cluster.leader()
        return max(int(self._cluster.status(member).get("raftTerm", 0)) for member in range(MEMBERS))

    def _check_elections(self, asked_for: int = 0) -> None:
        before, self._term = self._term, self._read_term()
        if self._term > before + asked_for:
            self.faults.append(f"an election that was not asked for: term {before} became {self._term}")


def _name(i: int) -> str:
    return f"object-{i:07d}"


def _content() -> bytes:
    """Always another one, since kube-apiserver does not store an update that changes nothing."""
    return b"%-*d" % (OBJECT_BYTES, time.monotonic_ns())
