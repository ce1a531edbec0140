"""Runs kube-apiserver and kube-controller-manager on three members, and prints a table in Markdown.

It creates ConfigMaps of 10 KB while it reads paged lists, overwrites some, restarts kube-apiserver, and restarts each
member under load. The exit status is 1 if, on raftkv, there is an election that was not asked for, a list gets 410 Gone
within five minutes, a request fails, a watch ends during the members' restarts, or an object is missing.
"""

import argparse
import shutil
import subprocess
import sys
import tempfile
from collections.abc import Callable
from functools import partial
from pathlib import Path
from typing import Final

from benchmarks import ROOT, machine, programs
from benchmarks.clusters import LIKE_ETCD, Etcd, EtcdApiCluster, Raftkv, raftkv_label
from benchmarks.command import run_command
from benchmarks.kubernetes.scenario import OBJECT_BYTES, Scenario
from benchmarks.kubernetes.servers import APISERVER, CONTROLLER_MANAGER, ControlPlane
from benchmarks.report import table

_FOR_A_BUSY_MACHINE: Final = {"ELECTION_TIMEOUT": 2.0}


def main() -> int:
    return run_command("kubernetes", partial(_run, _parse()))


def _parse() -> argparse.Namespace:
    parser = argparse.ArgumentParser(prog="python -m benchmarks.kubernetes", description=__doc__)
    add = parser.add_argument
    add("--quick", action="store_true", help="2,000 objects, and an election timeout that suits a busy machine")
    add("--objects", type=int, metavar="N", help="default: 50,000")
    add("--against", choices=["etcd", "none"], default="none", help="then do the same on etcd")
    add("--etcd", type=Path, metavar="PROGRAM", help="etcd 3.5 or newer; default: that of scripts/install_clients.sh")
    add("--package", type=Path, default=ROOT, metavar="DIRECTORY", help="run the raftkv that is installed there")
    add(
        "--programs",
        type=Path,
        default=programs.INSTALLED / "kubernetes/bin",
        metavar="DIRECTORY",
        help="where Kubernetes' servers are; default: those of scripts/install_clients.sh",
    )
    add("--data", type=Path, default=ROOT / "data", metavar="DIRECTORY", help="where the data and the logs go")
    options = parser.parse_args()
    if options.objects is None:
        options.objects = 2000 if options.quick else 50_000
    if options.objects < 1:
        parser.error("--objects must be at least 1")
    if not (options.package / "raftkv").is_dir():
        parser.error(f"{options.package} has no raftkv: pip install --no-deps --target {options.package} .")
    for name in (APISERVER, CONTROLLER_MANAGER):
        if not shutil.which(options.programs / name):
            parser.error(f"{options.programs} has no {name}: {programs.INSTALL}")
    return options


def _run(options: argparse.Namespace) -> int:
    package = options.package.resolve()
    ours, settings = raftkv_label(package), _FOR_A_BUSY_MACHINE if options.quick else {}
    stores = {ours: partial(Raftkv, package=package, settings={**LIKE_ETCD, **settings})}
    if options.against == "etcd" or options.etcd:
        etcd = options.etcd or programs.find_etcd() or Path("etcd")
        stores[f"etcd {programs.etcd_version(etcd)}"] = partial(Etcd, program=etcd)
    runs = {label: _run_on(label, store, options) for label, store in stores.items()}

    version = subprocess.check_output([options.programs / APISERVER, "--version"], text=True).strip()
    head = f"{version}, {options.objects:,} objects, {options.objects * OBJECT_BYTES / 1e6:,.0f} MB"
    names = dict.fromkeys(name for run in runs.values() for name in run.figures)
    lines = [[name, *(run.figures.get(name, "") for run in runs.values())] for name in names]
    print(table([head, *runs], [*lines, ["faults", *(str(len(run.faults)) for run in runs.values())]]))
    print(f"\n{machine.description(options.data)}.")
    return 1 if runs[ours].faults else 0


def _run_on(label: str, store: Callable[[Path], EtcdApiCluster], options: argparse.Namespace) -> Scenario:
    print(f"== {label}", file=sys.stderr)
    options.data.mkdir(parents=True, exist_ok=True)
    with tempfile.TemporaryDirectory(prefix="kubernetes-", dir=options.data) as name:
        directory = Path(name).resolve()
        with store(directory / "members") as cluster:
            with ControlPlane(options.programs, directory, cluster.addresses) as servers:
                scenario = Scenario(cluster, servers, options.objects)
                scenario.run()
            if scenario.faults:
                kept = Path(tempfile.mkdtemp(prefix="kubernetes-logs-", dir=options.data))
                for log in [*directory.glob("*.log"), *cluster.directory.glob("*.log")]:
                    shutil.copy(log, kept)
                print(f"the logs are in {kept}", file=sys.stderr)
    return scenario


if __name__ == "__main__":
    sys.exit(main())
