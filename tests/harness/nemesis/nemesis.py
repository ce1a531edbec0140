"""One run of the nemesis, and its command line.

Faults happen to a cluster under load for a given time, those of each lane one after the other (`faults.py`), perhaps
under lasting conditions (`conditions.py`), and with checks of progress between them (`progress.py`). Then all faults
are undone and the cluster is checked (`final_checks.py`). The run's directory keeps `report.txt`, `plot.svg`,
`history.jsonl` and the nodes' logs, and if the history is not linearizable, a picture that explains it
(`violation.html`) and the nodes' data.
"""

import argparse
import heapq
import itertools
import random
import shlex
import shutil
import signal
import sys
import tempfile
import time
from collections.abc import Iterable, Iterator, Sequence
from contextlib import ExitStack
from pathlib import Path
from typing import Final

from tests.harness.linearizability.history import Operation, Recorder, dump
from tests.harness.linearizability.timeline import draw
from tests.harness.nemesis import conditions, data_faults, faults, report, sandbox
from tests.harness.nemesis.application import Application
from tests.harness.nemesis.backups import Backups
from tests.harness.nemesis.conditions import Conditions
from tests.harness.nemesis.etcd_clients import EtcdClients
from tests.harness.nemesis.fault_context import Fault, FaultContext, Script
from tests.harness.nemesis.final_checks import FinalChecks
from tests.harness.nemesis.job_programs import JobPrograms
from tests.harness.nemesis.lock_programs import LockPrograms, Program, examine_holders
from tests.harness.nemesis.network import WHOLE, all_pairs
from tests.harness.nemesis.progress import Progress
from tests.harness.nemesis.proxy import ProxiedNetwork
from tests.harness.nemesis.report import DoneFault
from tests.harness.nemesis.sickness import Sickness
from tests.harness.nemesis.switch import SwitchedNetwork
from tests.harness.nemesis.users import ClusterWithUsers, UnauthorizedCallers
from tests.harness.nemesis.waiters import Waiters
from tests.harness.nemesis.workload import Workload
from tests.support.processes import ROOT, Cluster

OPERATIONS_PER_SECOND: Final = 250.0
"""The target of the workload: enough to meet every fault, and few enough to check."""

_PAUSE_SECONDS: Final = (0.5, 4.0)
"""Between two faults of a lane: sometimes too short for an election, sometimes long enough for clients to continue."""
_WARM_UP_SECONDS: Final = 60.0
_LARGE_VALUES: Final = 2
_HOLD_SECONDS: Final = 0.5
"""A fault that waits so long is in place, and not between two of its steps."""
_CHECKED_SHARE: Final = 0.5
"""Of the faults in place. The others end, or meet the next fault, without waiting for an election."""

SETTINGS: Final = {"SEGMENT_BYTES": 1 << 15, "SNAPSHOT_LOG_BYTES": 1 << 16, "KEPT_LOG_BYTES": 1 << 14}
"""Short segments and frequent snapshots, so that faults meet new segments, saves, and members that need a snapshot. All
other settings have their defaults."""


class FaultSchedule:
    """Runs the faults of each lane until the time is over."""

    def __init__(
        self, context: FaultContext, lanes: dict[str, list[Fault]], seconds: float, first: Sequence[Fault] = ()
    ) -> None:
        """A lane begins with those of its faults that are in `first`, and the time is not over before their end."""
        self._first = [fault for fault in first if any(fault in chosen for chosen in lanes.values())]
        self.done_faults: list[DoneFault] = []
        self.progress = Progress(context)
        self._in_place: dict[str, Fault] = {}
        self._context = context
        self._lanes = lanes
        self._ends_at = time.monotonic() + seconds
        self._seconds = seconds

    def run(self, workload: Workload | UnauthorizedCallers) -> None:
        """Returns when the time is over and every fault undone, or as soon as a client thread has failed or the cluster
        makes no progress."""
        rng = random.Random(self._context.rng.random())
        count = itertools.count()
        scripts = [(0.0, next(count), self._lane(lane, chosen)) for lane, chosen in self._lanes.items()]
        while scripts and not workload.trouble and not self.progress.wrong:
            due, _, script = heapq.heappop(scripts)
            time.sleep(max(0.0, due - time.monotonic()))
            wait = next(script, None)
            if wait is not None:
                heapq.heappush(scripts, (time.monotonic() + wait, next(count), script))
                if wait >= _HOLD_SECONDS and rng.random() < _CHECKED_SHARE:
                    self._check_progress()
        for line in self.progress.wrong:
            tell(f"no progress: {line}")
        for _, _, script in scripts:
            script.close()

    def _check_progress(self) -> None:
        in_place = [fault for lane, fault in self._in_place.items() if lane != "programs"]
        if not any(fault in faults.HINDERING for fault in in_place):
            self.progress.check([faults.name_of(fault) for fault in in_place])

    def _lane(self, lane: str, chosen: list[Fault]) -> Script:
        rng = random.Random(self._context.rng.random())
        order = itertools.chain([fault for fault in self._first if fault in chosen], _shuffled_for_ever(chosen, rng))
        for fault in itertools.islice(order, _LARGE_VALUES if lane == "load" else None):
            yield rng.uniform(*_PAUSE_SECONDS)
            if time.monotonic() >= self._ends_at and not self._first:
                return
            began = time.monotonic()
            self._in_place[lane] = fault
            had_no_effect = (yield from fault(self._context)) is False
            del self._in_place[lane]
            if fault in self._first:
                self._first.remove(fault)
            done_fault = DoneFault(lane, faults.name_of(fault), began, time.monotonic())
            if not had_no_effect:
                self.done_faults.append(done_fault)
            at = done_fault.began - self._ends_at + self._seconds
            end = ", had no effect" if had_no_effect else ""
            tell(f"{at:7.1f} s  {done_fault.fault} ({done_fault.ended - done_fault.began:.1f} s{end})")


def _warm_up(workload: Workload) -> None:
    """Wait until all clients work. Programs that start keep the machine busy, and the faults of a short run may leave
    no calm moment. If some client never works, the report says so."""
    deadline = time.monotonic() + _WARM_UP_SECONDS
    while time.monotonic() < deadline and not report.all_have_responses(workload.recorder.history()):
        time.sleep(0.2)


def _shuffled_for_ever(chosen: Sequence[Fault], rng: random.Random) -> Iterator[Fault]:
    while True:
        yield from rng.sample(chosen, len(chosen))


def tell(line: str) -> None:
    print(line, flush=True)


# ---- a run -----------------------------------------------------------------------------------------------------------


class Run:
    """A whole run, from the first node's start to the verdict."""

    _cluster_type = Cluster
    _operations_per_second = OPERATIONS_PER_SECOND
    _first_faults: Sequence[Fault] = ()

    def __init__(
        self,
        seed: int,
        seconds: float,
        size: int,
        directory: Path,
        only: Sequence[str] = (),
        grpcio: int = 0,
        lasting: Conditions | None = None,
        has_sickness: bool = False,
        leases: str = "auto",
    ) -> None:
        """`only`: the run has only faults with one of these words in their names; empty: all faults. `grpcio`:
        so many nodes use this transport. `leases`: their setting LEASES."""
        self._leases = leases
        self._grpcio = grpcio
        self._lasting = lasting or Conditions()
        self._has_sickness = has_sickness
        self._only = only
        self._seed = seed
        self._seconds = seconds
        self._size = size
        self._directory = directory
        self._opened = ExitStack()

    def carry_out(self) -> bool:
        """Returns whether all is well."""
        with self._opened:
            context = self._make_context()
            lanes = self._lanes(context)
            cluster = context.cluster
            application = self._start(cluster)
            began = time.monotonic()
            pace = self._operations_per_second * (self._lasting.quota / 100 or 1)
            workload = Workload(application, random.Random(self._seed), pace)
            etcd_clients = EtcdClients(application, random.Random(f"{self._seed}/etcd"), workload.recorder)
            programs = LockPrograms(application, random.Random(f"{self._seed}/locks"), self._directory)
            workers = JobPrograms([application.url], self._directory)
            backups = Backups(cluster, random.Random(f"{self._seed}/backups"))
            backups.start()
            waiters = Waiters([application.url], self._directory)
            context.programs = [*programs.programs, *workers.programs, waiters.program]
            workload.start()
            etcd_clients.start()
            programs.start()
            workers.start()
            waiters.start()
            try:
                _warm_up(workload)
                self._impose(context, self._lasting)
                schedule = FaultSchedule(context, lanes, self._seconds, self._first_faults)
                schedule.run(workload)
                self._undo_faults(context)
                if not schedule.progress.wrong:
                    schedule.progress.check([])
                self._impose(context, Conditions())  # the final checks read thousands of keys, one by one
                sickness = Sickness(context)
                if self._has_sickness and not schedule.progress.wrong:
                    sickness.run()
            finally:
                backups.stop()
                waiters.stop()
                programs.stop()
                workers.stop()
                etcd_clients.stop()
                workload.stop()
                dump(workload.recorder.history(), self._directory / "history.jsonl")  # whatever comes
            ended = time.monotonic()
            for trouble in workload.trouble + etcd_clients.trouble:
                raise trouble
            during = workload.recorder.history()
            final_checks = FinalChecks(
                cluster,
                workload.recorder,
                tell,
                lambda: itertools.chain(
                    data_faults.examine(context),
                    etcd_clients.examine(),
                    programs.examine(),
                    workers.examine(),
                    self._further_checks(cluster),
                ),
                application.url,
            )
            final_checks.note(schedule.progress.examine())
            final_checks.note(sickness.examine() if self._has_sickness else ())
            final_checks.note(backups.examine())
            final_checks.note(waiters.examine())
            final_checks.examine()
            self._keep(cluster, final_checks, workload.recorder.history())
            kinds = [faults.name_of(fault) for lane, there in lanes.items() if lane != "load" for fault in there]
            self._seconds -= schedule.progress.seconds
            return self._report(final_checks, schedule.done_faults, kinds, during, began, ended)

    def _start(self, cluster: Cluster) -> Application:
        cluster.start()
        cluster.leader()
        return Application(cluster.addresses, cluster.directory if cluster.identity else None)

    def _further_checks(self, cluster: Cluster) -> Iterable[tuple[str, list[str], str]]:
        """After the faults, while all nodes run."""
        return ()

    def _impose(self, context: FaultContext, lasting: Conditions) -> None:
        if self._lasting:
            context.conditions = lasting
            lasting.impose(context.cluster, context.network)

    def _possible_faults(self, context: FaultContext) -> tuple[dict[str, list[Fault]], list[str]]:
        return faults.lanes(context.own_disks, context.network.loses_packets)

    def _lanes(self, context: FaultContext) -> dict[str, list[Fault]]:
        lanes, missing = self._possible_faults(context)
        if self._lasting:
            lanes["load"] = [faults.write_a_large_value]
        if self._lasting.loss and not context.network.loses_packets:
            missing.append("no lasting loss: a proxy can't lose packets")
        for line in missing:
            tell(f"left out: {line}")
        if not self._only:
            return lanes
        chosen = {lane: [fault for fault in there if self._is_wanted(fault)] for lane, there in lanes.items()}
        return {lane: there for lane, there in chosen.items() if there}

    def _is_wanted(self, fault: Fault) -> bool:
        return any(word in faults.name_of(fault) for word in self._only)

    def _make_network(self) -> SwitchedNetwork | ProxiedNetwork:
        return SwitchedNetwork(self._size) if sandbox.is_inside() else ProxiedNetwork(self._size)

    def _make_cluster(self, addresses: list[str]) -> Cluster:
        return self._cluster_type(self._directory, addresses=addresses, settings=SETTINGS)

    def _make_context(self) -> FaultContext:
        network = self._make_network()
        self._opened.callback(network.close)
        tell(f"network: {network.name}")
        cluster = self._make_cluster(network.addresses)
        network.connect(cluster)
        if self._lasting:
            cluster.configure(SETTINGS | conditions.prepare(cluster, on_grpcio=self._grpcio > 0))
        launcher = cluster.launcher
        on_builtin = ["env", f"RAFTKV_LEASES={self._leases}"]
        on_grpcio = [*on_builtin, "RAFTKV_TRANSPORT=grpcio"]
        cluster.launcher = lambda node: [*launcher(node), *(on_grpcio if node.id <= self._grpcio else on_builtin)]
        if sandbox.is_inside():
            for node in cluster.nodes:
                faults.mount_disk(node)
        self._opened.enter_context(cluster)
        scratch = self._directory / "scratch"
        scratch.mkdir()
        rng = random.Random(self._seed)
        return FaultContext(cluster, network, rng, own_disks=sandbox.is_inside(), scratch=scratch)

    def _undo_faults(self, context: FaultContext) -> None:
        """Undo what an interrupted fault may have left."""
        context.network.change(all_pairs(node.id for node in context.nodes), WHOLE)
        for node in context.nodes:
            if node.is_running and node.is_paused:
                node.resume()
        context.start(context.nodes)

    # ---- what remains ------------------------------------------------------------------------------------------------

    def _keep(self, cluster: Cluster, final_checks: FinalChecks, history: Sequence[Operation]) -> None:
        dump(history, self._directory / "history.jsonl")
        if final_checks.verdict and final_checks.verdict.violations:
            (self._directory / "violation.html").write_text(draw(final_checks.verdict.violations))
        if not final_checks.all_is_well and sandbox.is_inside():  # the disks are gone with the sandbox
            for node in cluster.nodes:
                shutil.copytree(node.data_dir, self._directory / f"node-{node.id}-data")

    def _report(
        self,
        final_checks: FinalChecks,
        done_faults: Sequence[DoneFault],
        kinds: Sequence[str],
        history: Sequence[Operation],
        began: float,
        ended: float,
    ) -> bool:
        """Returns whether all checks have passed, and enough faults have happened."""
        too_seldom = report.too_seldom(done_faults, kinds, self._seconds) + report.hardly_served(history)
        verdict = "ALL IS WELL" if final_checks.all_is_well else "SOMETHING IS WRONG"
        if final_checks.all_is_well and too_seldom:
            verdict = "TOO LITTLE HAS BEEN TRIED"
        lasting = f", with TLS and {self._lasting}" if self._lasting else ""
        lines = [
            f"seed {self._seed}, {self._size} nodes, {ended - began:.0f} s under faults{lasting}",
            "",
            f"faults: {len(done_faults)}",
            *report.faults_in_text(done_faults),
            *too_seldom,
            "",
            f"operations: {len(history)}",
            *report.operations_in_text(history),
            "",
            *report.pace_in_text(history, began, ended),
        ]
        findings = [str(finding) for finding in final_checks.findings]
        (self._directory / "report.txt").write_text("\n".join([*lines, "", *findings, "", verdict]) + "\n")
        title = f"{self._size} nodes, seed {self._seed}: {len(done_faults)} faults, {len(history)} operations"
        (self._directory / "plot.svg").write_text(report.Plot(history, done_faults, began, ended).svg(title))
        tell("")
        for line in lines:
            tell(line)
        tell(f"\nkept in {self._directory}: report.txt, plot.svg, history.jsonl, logs")
        tell(verdict)
        return final_checks.all_is_well and not too_seldom


class RunWithUsers(Run):
    """Authentication is on. Root writes and takes backups, a user has jobs and locks, and callers without rights try
    to read."""

    _cluster_type = ClusterWithUsers

    def carry_out(self) -> bool:
        with self._opened:
            context = self._make_context()
            lanes, cluster = self._lanes(context), context.cluster
            assert isinstance(cluster, ClusterWithUsers)
            cluster.start()
            cluster.enable_users()
            backups = Backups(cluster, random.Random(f"{self._seed}/backups"))
            unauthorized = UnauthorizedCallers(cluster, random.Random(f"{self._seed}/strangers"))
            schedule = FaultSchedule(context, lanes, self._seconds)
            workers = JobPrograms([cluster.url_of_programs], self._directory)
            lockers = [Program(f"program-{n}", [cluster.url_of_programs], self._directory) for n in (1, 2)]
            context.programs = [*workers.programs, *lockers]
            for each in (backups, unauthorized, *context.programs):
                each.start()
            try:
                schedule.run(unauthorized)
                self._undo_faults(context)
                schedule.progress.check([])
            finally:
                unauthorized.stop()
                for program in lockers:
                    program.send(signal.SIGTERM)
                    program.wait()
                workers.stop()
                backups.stop()
            checks = FinalChecks(cluster, Recorder(), tell)
            checks.note([*schedule.progress.examine(), *unauthorized.examine(), *backups.examine()])
            checks.note([*workers.examine(), *examine_holders(lockers), *data_faults.examine(context)])
            checks.look_into_logs()
            tell(f"faults: {len(schedule.done_faults)}; logs are in {self._directory}")
            tell("ALL IS WELL" if checks.all_is_well else "SOMETHING IS WRONG")
            return checks.all_is_well


# ---- the command line ------------------------------------------------------------------------------------------------


def main(argv: Sequence[str] | None = None) -> int:
    """Exit status 0: all is well; 1: not; 2: wrong usage."""
    words = list(sys.argv[1:] if argv is None else argv)
    arguments = _parse(words)
    if not sandbox.is_inside() and arguments.network != "proxy":
        reason = sandbox.why_not()
        if not reason:
            sandbox.enter([sys.executable, str(ROOT / "scripts" / "nemesis.py"), *words])
        if arguments.network == "namespaces":
            tell(f"nemesis: no namespaces: {reason}")
            return 2
        tell(f"no namespaces: {reason}")
    if sandbox.is_inside():
        sandbox.furnish()
    seed = arguments.seed if arguments.seed is not None else random.SystemRandom().randrange(1 << 32)
    directory = arguments.out or Path(tempfile.mkdtemp(prefix="raftkv-nemesis-"))
    directory.mkdir(parents=True, exist_ok=True)
    leases = arguments.leases or ("off" if seed % 2 else "on")
    nodes = f"--leases {leases} --nodes {arguments.nodes}" + (
        f" --grpcio {arguments.grpcio}" if arguments.grpcio else ""
    )
    nodes += f" --lasting {arguments.lasting}" if arguments.lasting else ""
    nodes += " --users" if arguments.users else ""
    nodes += " --service" * arguments.service + " --sick" * arguments.sick + " --secured" * arguments.secured
    nodes += f" --network {arguments.network}" if arguments.network in ("proxy", "namespaces") else ""
    nodes += f" --only {shlex.join(arguments.only)}" if arguments.only else ""
    tell(f"seed {seed}: scripts/nemesis.py --seed {seed} --minutes {arguments.minutes:g} {nodes}")
    run = _kind_of_run(arguments)(
        seed,
        arguments.minutes * 60,
        arguments.nodes,
        directory.resolve(),
        arguments.only,
        arguments.grpcio,
        arguments.lasting,
        arguments.sick,
        leases,
    )
    try:
        return 0 if run.carry_out() else 1
    except KeyboardInterrupt:
        tell(f"interrupted; logs are in {directory}")
        return 1


def _kind_of_run(arguments: argparse.Namespace) -> type[Run]:
    from tests.harness.nemesis.secured_run import SecuredRun  # here, because both import this module
    from tests.harness.nemesis.service_run import ServiceRun

    if arguments.secured:
        return SecuredRun
    return ServiceRun if arguments.service else RunWithUsers if arguments.users else Run


def _parse(words: Sequence[str]) -> argparse.Namespace:
    parser = argparse.ArgumentParser(prog="nemesis.py", description="Faults on the real processes of a cluster.")
    parser.add_argument("--minutes", type=float, default=5.0, help="how long the faults last (default: 5)")
    parser.add_argument("--seed", type=int, help="of the schedule of faults (default: a random one)")
    parser.add_argument("--nodes", type=int, default=5, choices=range(3, 8), metavar="N", help="3 to 7 (default: 5)")
    parser.add_argument("--grpcio", type=int, default=0, metavar="N", help="nodes 1 to N use grpcio (default: none)")
    parser.add_argument(
        "--leases", choices=["auto", "on", "off"], help="the setting LEASES (default: on for an even seed, else off)"
    )
    parser.add_argument("--only", nargs="+", default=[], metavar="WORD", help="faults with one of these in their names")
    parser.add_argument(
        "--lasting",
        nargs="*",
        metavar="NAME[=VALUE]",
        help="TLS between members, and conditions that never end: rtt=200 (ms), rate=3 (Mbit/s), loss=1 (%%), "
        "sync=250 (ms), quota=20 (%% of a processor); without a name, all of them",
    )
    parser.add_argument(
        "--sick", action="store_true", help="after the faults, a leader gets slowly worse; checks speed"
    )
    parser.add_argument("--users", action="store_true", help="with users, and callers without rights as the load")
    parser.add_argument(
        "--service", action="store_true", help="the service of docs/programming/queues.md, and long outages"
    )
    parser.add_argument(
        "--secured", action="store_true", help="on the files of `raftkv setup`, with an application's own rights"
    )
    parser.add_argument("--out", type=Path, help="a new directory for what is kept (default: a temporary one)")
    parser.add_argument(
        "--network",
        choices=["auto", "namespaces", "proxy"],
        default="auto",
        help="what connects the nodes: namespaces where they can be had, which takes root (default), or proxies",
    )
    arguments = parser.parse_args(words)
    if not 0 < arguments.minutes < 100_000:
        parser.error("--minutes must be more than 0")
    try:
        arguments.lasting = None if arguments.lasting is None else Conditions.parse(arguments.lasting)
    except ValueError as error:
        parser.error(f"--lasting: {error}")
    if arguments.lasting and 0 < arguments.grpcio < arguments.nodes:
        parser.error(f"--lasting has TLS, so all nodes need the same transport: use --grpcio {arguments.nodes}")
    if arguments.lasting and arguments.users:
        parser.error("--users has no lasting conditions")
    if arguments.service and (arguments.lasting or arguments.users):
        parser.error("--service has neither lasting conditions nor users")
    if arguments.sick and (arguments.users or arguments.service):
        parser.error("--sick goes with neither --users nor --service")
    if arguments.secured and any(
        getattr(arguments, name) for name in ("grpcio", "lasting", "sick", "users", "service")
    ):
        parser.error("--secured goes with none of --grpcio, --lasting, --sick, --users and --service")
    if arguments.out and arguments.out.exists():
        parser.error(f"{arguments.out} exists: name a new directory")
    return arguments
