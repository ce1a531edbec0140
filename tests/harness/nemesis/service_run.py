"""A run of the nemesis with `--service`: the manual's service (service.py) and the waiters in place of the usual
clients, and outages of the whole cluster that are longer than all their timeouts and leases.

No process may die or grow, no scheduled run be repeated, no job be lost, and the rate limit must hold.
"""

import threading
from collections.abc import Iterator
from contextlib import suppress
from types import SimpleNamespace
from typing import Final

from raftkv import Client, Delete, Error
from tests.harness.nemesis import report
from tests.harness.nemesis.fault_context import FaultContext, Script
from tests.harness.nemesis.final_checks import Finding
from tests.harness.nemesis.nemesis import FaultSchedule, Run, tell
from tests.harness.nemesis.service import Service, leftovers, resident_mib
from tests.harness.nemesis.waiter_program import PREFIX
from tests.harness.nemesis.waiters import Waiters
from tests.support.processes import wait_until

_SAMPLE_S: Final = 5.0
_GROWTH_MIB: Final = 3.0
_GROWTH_KEYS: Final = 100
"""By how much the lowest value of the run's last quarter may exceed that of its second quarter."""


def long_outage_of_all(context: FaultContext) -> Script:
    context.cluster.kill(context.nodes)
    yield context.hold(12.0, 35.0)
    context.start(context.nodes)
    yield 10.0  # time to catch up, or the queue would only grow


class Sizes:
    """Samples the memory of processes, and the number of keys."""

    def __init__(self, addresses: list[str], pids: dict[str, int]) -> None:
        self._memory: dict[str, list[float]] = {name: [] for name in pids}
        self._keys: list[float] = []
        self.is_ending = threading.Event()
        threading.Thread(target=self._sample, args=(addresses, pids), daemon=True).start()

    def _sample(self, addresses: list[str], pids: dict[str, int]) -> None:
        with Client(addresses, 1.0) as client:
            while not self.is_ending.wait(_SAMPLE_S):
                with suppress(OSError):  # the process has died, which another check reports
                    for name, pid in pids.items():
                        self._memory[name].append(resident_mib(pid))
                with suppress(Error):
                    self._keys.append(len(client.keys()))

    def examine(self) -> Iterator[tuple[str, list[str], str]]:
        """As EtcdClients.examine."""
        for name, samples in self._memory.items():
            yield f"the memory of {name} does not grow", *growth(samples, _GROWTH_MIB, "MiB")
        yield "the store does not grow", *growth(self._keys, _GROWTH_KEYS, "keys")


def growth(samples: list[float], allowed: float, unit: str) -> tuple[list[str], str]:
    """The first quarter is a warm-up. The lowest values count, since an outage leaves a backlog for a while."""
    if not (quarter := len(samples) // 4):
        return [], "the run is too short to tell"
    early, late = min(samples[quarter : 2 * quarter]), min(samples[-quarter:])
    text = f"{early:.1f} {unit}, then {late:.1f}"
    return [text] * (late > early + allowed), text


class ServiceRun(Run):
    def carry_out(self) -> bool:
        with self._opened:
            context = self._make_context()
            lanes, cluster = self._lanes(context), context.cluster
            # Every fifth fault of this lane, where no other fault starts the nodes meanwhile.
            of_nodes = lanes.setdefault("processes and disks", [])
            of_nodes += [long_outage_of_all] * max(1, len(of_nodes) // 4)
            cluster.start()
            cluster.leader()
            service, waiters = Service(cluster.addresses, self._directory), Waiters(cluster.addresses, self._directory)
            context.programs = [*service.workers, waiters.program]
            service.start()
            waiters.start()
            try:
                wait_until(service.is_working, "the service works", 120)
                sizes = Sizes(cluster.addresses, {**service.lasting_pids(), "the waiters": waiters.program.pid})
                schedule = FaultSchedule(context, lanes, self._seconds)
                schedule.run(SimpleNamespace(trouble=[]))
                sizes.is_ending.set()
                self._undo_faults(context)
                service.drain()
            finally:
                waiters.stop()
                service.stop()
            with cluster.client(60) as client:
                # The nemesis's own keys, and a job that the waiters have put just before their end.
                not_ours = [Delete("progress"), Delete("before a rollback"), Delete(prefix=PREFIX + "queue/.jobs/")]
                client.transaction(then=not_ours)
            checks = [*schedule.progress.examine(), *service.examine(), *waiters.examine(), *sizes.examine()]
            checks.append(("nothing stays in the store", leftovers(cluster.addresses), ""))
            outages = sum(done.fault == "long outage of all" for done in schedule.done_faults)
            checks.append(("the whole cluster was down for long", ["never"] * (not outages), f"{outages} times"))
        findings = [Finding(what, not wrong, "; ".join(wrong) or detail) for what, wrong, detail in checks]
        is_well = all(finding.is_well for finding in findings)
        lines = [f"faults: {len(schedule.done_faults)}", *report.faults_in_text(schedule.done_faults), ""]
        text = "\n".join([*lines, *map(str, findings), "", "ALL IS WELL" if is_well else "SOMETHING IS WRONG"])
        (self._directory / "report.txt").write_text(text + "\n")
        tell(f"\nkept in {self._directory}: report.txt, logs\n{text}")
        return is_well
