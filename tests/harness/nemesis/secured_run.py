"""A run of the nemesis with `--secured`: the usual clients as one application on the cluster of `raftkv setup`
(secured.py), beside callers without rights. After the faults, all nodes restart under many workers (fleet.py)."""

import random
from collections.abc import Iterator

from tests.harness.nemesis import data_faults, faults, fleet, sandbox
from tests.harness.nemesis.application import Application
from tests.harness.nemesis.fault_context import Fault, FaultContext
from tests.harness.nemesis.final_checks import unexplained_ends
from tests.harness.nemesis.nemesis import Run
from tests.harness.nemesis.proxy import ProxiedNetwork
from tests.harness.nemesis.secured import InstalledCluster, NetworkWithSpare, renew_the_certificates, replace_a_machine
from tests.harness.nemesis.switch import SwitchedNetwork
from tests.harness.nemesis.users import UnauthorizedCallers
from tests.support.ports import free_ports_in_a_row


class SecuredRun(Run):
    _first_faults = (renew_the_certificates, replace_a_machine, data_faults.wipe_data)
    _operations_per_second = 60.0  # leaves CPU time for the commands of the maintenance

    def _make_network(self) -> NetworkWithSpare:
        hosts = self._size + 1
        if sandbox.is_inside():
            return NetworkWithSpare(SwitchedNetwork(hosts))
        for_members = [f"127.0.0.1:{free_ports_in_a_row(3) + 1}" for _ in range(hosts)]
        return NetworkWithSpare(ProxiedNetwork(hosts, for_members))

    def _make_cluster(self, addresses: list[str]) -> InstalledCluster:
        return InstalledCluster(self._directory, addresses)

    def _possible_faults(self, context: FaultContext) -> tuple[dict[str, list[Fault]], list[str]]:
        lanes, missing = super()._possible_faults(context)
        of_nodes = lanes["processes and disks"]
        of_nodes.remove(faults.change_the_membership)
        of_nodes.remove(data_faults.clone_data)
        of_nodes += [renew_the_certificates, replace_a_machine]
        return lanes, [*missing, "no clones, and no member that returns under its id: `setup` writes no such files"]

    def _start(self, cluster: InstalledCluster) -> Application:
        cluster.found()
        self._unauthorized = UnauthorizedCallers(cluster, random.Random(f"{self._seed}/strangers"))
        self._unauthorized.start()
        self._opened.callback(self._unauthorized.stop)
        return cluster.application

    def _further_checks(self, cluster: InstalledCluster) -> Iterator[tuple[str, list[str], str]]:
        self._unauthorized.stop()
        yield from self._unauthorized.examine()
        yield from cluster.examine()
        ends = [f"{node}: {reason}" for node in cluster.replaced for reason in unexplained_ends(node)]
        yield "replaced nodes ended only for reasons that a fault explains", ends, ""
        yield from fleet.examine(cluster, is_short=self._seconds < 60)
