"""Ages a secured cluster, and checks that no process grows with the number of past events.

Short-lived clients come and go, and some are killed. They use new names for their locks, queues and schedules. Leaders
change, and certificates are renewed. A long-lived client with mirrors, and a Celery worker, run throughout.

The run has three equal phases, and the first is the warm-up. After each phase, the check waits until the clients'
leases have expired, and measures each process. It fails if a figure has grown in both later phases: a cache that fills,
or a pool that starts a thread, grows only once. It also fails if these phases leave garbage that only the collector
frees.
"""

import argparse
import itertools
import re
import tempfile
import time
import zipfile
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, suppress
from pathlib import Path

import psutil

from raftkv import Client, Error
from raftkv.server.api.http.queue_metrics import MAX_LABELS
from tests.harness.ageing import probe, visits
from tests.harness.ageing.resident import Resident
from tests.harness.ageing.sites import open_site
from tests.support.processes import wait_until

ALLOWED_GROWTH = {"memory (KiB)": 4096, "objects": 3000, "threads": 2, "descriptors": 5, "keys": 4, "metrics": 7}
"""The noise of each figure, from one phase to the next."""
ALLOWED_ENTRIES = 200
"""The noise of `probe.count_entries` for one class. A phase has about 500 visits of each kind, so a leak of one entry
for each schedule, for example, would stay within the noise of all objects."""
SETTINGS = {
    "HISTORY_RETENTION": 5,
    "MIN_HISTORY_BYTES": 0,
    "SESSION_TIMEOUT": 10,
    "TOKEN_TTL": 10,
    "SNAPSHOT_LOG_ENTRIES": 2000,
    "KEPT_LOG_BYTES": 65536,
}
"""By design, the history, sessions, tokens and the log grow up to a limit. With these limits, they reach it during the
warm-up."""
_FIXED_LABELS = re.compile(r'\b(grpc_\w+|le|kind|outcome|status)="[^"]*",?')
"""Labels with a fixed set of values. A series appears when its value first occurs, which is no sign of age."""
_QUEUE_LABEL = re.compile(r'\bqueue="([^"]*)",?')
"""A queue whose job a killed client has left can become long-lived, and then keeps its label for an hour."""
_PHASES = ("warm-up", "phase 1", "phase 2")
_CROWDS = 2
_EVENT_INTERVAL_S = 5.0
_EXPIRY_S = visits.TTL_S + SETTINGS["HISTORY_RETENTION"] + 2
"""After this time, the last visitor's lease has expired, and the history has dropped its keys."""


def main():
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--minutes", type=float, default=14, help="of load; the pauses add one more (default: 14)")
    parser.add_argument("--grpcio", action="store_true", help="the nodes and the long-lived clients use grpcio")
    parser.add_argument(
        "--package",
        type=Path,
        metavar="PATH",
        help="what the nodes and the long-lived clients run: a wheel, or a folder that has the folder raftkv "
        "(default: this repository)",
    )
    arguments = parser.parse_args()
    if (path := arguments.package) and not (zipfile.is_zipfile(path) or (path / "raftkv/__init__.py").exists()):
        parser.error(f"{path} is neither a wheel nor a folder that has the folder raftkv")
    with tempfile.TemporaryDirectory(prefix="raftkv-age-") as name:
        package = path and _isolate(path, Path(name, "package"))
        with open_site("grpcio" if arguments.grpcio else "secured", Path(name, "site"), SETTINGS, package) as site:
            samples = _age(site, 60 * arguments.minutes / len(_PHASES))
    print(*_table(samples), sep="\n")
    problems = [*problems_in(samples)]
    print(*problems, "FAILED" if problems else "all is well", sep="\n")
    return 1 if problems else 0


def _isolate(source, folder):
    """Return a folder with only the package, since a checkout's own `tests` would hide these modules."""
    folder.mkdir()
    if source.is_dir():
        (folder / "raftkv").symlink_to(source.absolute() / "raftkv")
    else:
        with zipfile.ZipFile(source) as wheel:
            wheel.extractall(folder)
    return folder


def _age(site, phase_s):
    """Returns a sample for each phase."""
    for node in site.cluster.nodes:
        probe.shrink_entry_cache(node.pid)
    with ExitStack() as stack:
        pool = stack.enter_context(ThreadPoolExecutor(_CROWDS + 1))
        worker = stack.enter_context(Resident(site, "worker"))
        resident = stack.enter_context(Resident(site, "producer"))
        events = itertools.cycle([_transfer_leadership, _renew_certificates, _pause_leader])
        totals = Counter()
        samples = []
        for phase in _PHASES:
            end = time.monotonic() + phase_s
            crowds = [pool.submit(visits.crowd, site, phase_s) for _ in range(_CROWDS)]
            rounds = pool.submit(resident.work, phase_s)
            while time.monotonic() + _EVENT_INTERVAL_S < end:
                time.sleep(_EVENT_INTERVAL_S)
                totals[next(events)(site)] += 1
            totals["short-lived clients"] += sum(crowd.result() for crowd in crowds)
            totals["rounds of the long-lived client"] += rounds.result()
            _settle(site)
            samples.append(_sample(site, {"client": resident.pid, "worker": worker.pid}))
            print(f"after {phase}:", ", ".join(f"{count:,} {name}" for name, count in totals.items()), flush=True)
        return samples


def _transfer_leadership(site):
    _let_lead(site, site.cluster.followers()[0].id)
    return "changes of leader"


def _let_lead(site, node_id):
    def leads():
        if site.cluster.leader().id == node_id:
            return True
        with suppress(Error):  # on a busy machine, a transfer may time out
            client.transfer_leadership(node_id)
        return False

    with site.admin() as client:
        wait_until(leads, f"node {node_id} leads", 120)


def _pause_leader(site):
    (leader := site.cluster.leader()).pause()
    site.cluster.leader()
    leader.resume()
    return "changes of leader"


def _renew_certificates(site):
    site.renew_certificates()
    return "renewals of certificates"


def _settle(site):
    """Bring the cluster into the same state for each sample: node 1 leads, and nothing of the visitors is left."""
    _let_lead(site, 1)
    with Client(site.url, timeout=60) as client:
        visits.tidy_up(client)
        time.sleep(_EXPIRY_S)
    site.cluster.wait_caught_up(60)


def _sample(site, residents):
    """Returns the name of each process -> its figures, and what its probe has found."""
    nodes = {f"node {node.id}": node for node in site.cluster.nodes}
    sample = {name: _measure(node.pid) | {"metrics": _count_metrics(site, node)} for name, node in nodes.items()}
    with site.admin() as client:
        sample["cluster"] = {"keys": len(client.keys())}
    return sample | {name: _measure(pid) for name, pid in residents.items()}


def _measure(pid):
    process = psutil.Process(pid)
    figures = {
        "memory (KiB)": process.memory_info().rss >> 10,  # before the probe collects the garbage
        "threads": process.num_threads(),
        "descriptors": process.num_fds(),
    }
    cycles = probe.inspect(pid)["cycles"]
    probe.empty_slow_caches(pid)
    return figures | probe.inspect(pid) | {"cycles": cycles, "entries": probe.count_entries(pid)}


def _count_metrics(site, node):
    with site.metrics_door(node).open("http/1.1") as connected, connected.makefile("rb") as response:
        connected.sendall(b"GET /metrics HTTP/1.0\r\nHost: localhost\r\n\r\n")
        head, _, page = response.read().partition(b"\r\n\r\n")
    assert head.startswith(b"HTTP/1.1 200"), head
    return count_series(page.decode())


def count_series(page):
    """The series of all queues count as those of one, unless more queues have a label than the manual allows."""
    series = [line.rpartition(" ")[0] for line in page.splitlines() if not line.startswith("#")]
    queues = set(_QUEUE_LABEL.findall(page))
    if len(queues) <= MAX_LABELS + 1:  # with "(others)"
        series = [_QUEUE_LABEL.sub("", each) for each in series]
    return len({_FIXED_LABELS.sub("", each) for each in series})


def _series(samples):
    """Yields (process, figure, its value after each phase)."""
    for process, figures in samples[0].items():
        for figure in ALLOWED_GROWTH:
            if figure in figures:
                yield process, figure, [sample[process][figure] for sample in samples]


def _table(samples):
    yield f"{'':24}" + "".join(f"{phase:>12}" for phase in _PHASES)
    for process, figure, values in _series(samples):
        yield f"{process:10}{figure:14}" + "".join(f"{value:12,}" for value in values)


def _least_growth(values):
    return min(later - earlier for earlier, later in itertools.pairwise(values))


def problems_in(samples):
    for process, figure, values in _series(samples):
        if _least_growth(values) > ALLOWED_GROWTH[figure]:
            yield f"{process}: {figure} grew from {values[0]:,} to {values[-1]:,}"
            if figure == "objects":
                grown = Counter(samples[-1][process]["types"]) - Counter(samples[0][process]["types"])
                yield from (f"    {count:,} more of {name}" for name, count in grown.most_common(8))
    for process in samples[0]:
        entries = [Counter(sample[process].get("entries")) for sample in samples]
        for name in entries[-1]:
            if _least_growth(values := [each[name] for each in entries]) > ALLOWED_ENTRIES:
                yield f"{process}: the instances and entries of {name} grew from {values[0]:,} to {values[-1]:,}"
        # Not those of the warm-up: at its start, Celery drops a connection, and each of kombu's is a cycle.
        cycles = sum((Counter(sample[process].get("cycles")) for sample in samples[1:]), Counter())
        yield from (f"{process}: {count:,} reference cycles of {kind}" for kind, count in cycles.most_common())
