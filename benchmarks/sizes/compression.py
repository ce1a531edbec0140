"""Compares plain and compressed backups of JSON values: their size, and the time and memory of BACKUP and restore.

    python -m benchmarks.sizes.compression [--megabytes 1 100] [--runs 3]

Each figure is the median of the runs, in which the two forms alternate.
"""

import argparse
import json
import shutil
import subprocess
import sys
import tempfile
import time
from collections import defaultdict
from datetime import UTC, datetime
from pathlib import Path
from random import Random
from statistics import median
from typing import Final, NamedTuple
from uuid import UUID

from raftkv import Client
from tests.support.standalone import StandaloneCluster

_FORMS: Final[dict[str, list[str]]] = {"plain": [], "compressed": ["--compress"]}
_BATCH_KEYS: Final = 1000
_NAMES: Final = ("ann", "bo", "carla", "dmitri", "eve", "farid", "grace", "hiro", "ines", "jon", "kofi", "lena")
_CITIES: Final = ("Berlin", "Lagos", "Lima", "Osaka", "Oslo", "Porto", "Pune", "Toronto")
_LAUNCHER: Final = """
import resource, subprocess, sys
subprocess.run(sys.argv[1:], stdout=subprocess.DEVNULL, check=True)
usage = resource.getrusage(resource.RUSAGE_CHILDREN)
print(usage.ru_utime + usage.ru_stime, usage.ru_maxrss)
"""
"""A process inherits its parent's peak memory, so a small program has to start the command."""


class Cost(NamedTuple):
    seconds: float
    cpu_s: float
    peak_mib: float


def order(random: Random) -> bytes:
    """Return a shop's order of about 500 bytes."""
    name = f"{random.choice(_NAMES)}.{random.choice(_NAMES)}{random.randrange(1000)}"
    items = [
        {"sku": f"SKU-{random.randrange(5000):05}", "quantity": random.randint(1, 4), "cents": random.randrange(20_000)}
        for _ in range(random.randint(1, 6))
    ]
    fields = {
        "id": str(UUID(int=random.getrandbits(128), version=4)),
        "created_at": datetime.fromtimestamp(1.79e9 + random.uniform(0, 1e7), UTC).isoformat(),
        "status": random.choice(("new", "paid", "shipped", "delivered")),
        "customer": {"id": random.randrange(10**6), "email": f"{name}@example.com"},
        "shipping": {"city": random.choice(_CITIES), "postcode": f"{random.randrange(10**5):05}", "express": False},
        "currency": "EUR",
        "items": items,
    }
    return json.dumps(fields).encode()


def add_orders(client: Client, size: int) -> None:
    random = Random(size)
    while size > 0:
        values = [order(random) for _ in range(_BATCH_KEYS)]
        for future in [client.set_async(b"orders/%d" % random.getrandbits(32), value) for value in values]:
            future.result()
        size -= sum(map(len, values))


def cost_of(*words: str | Path) -> Cost:
    began = time.monotonic()
    output = subprocess.check_output([sys.executable, "-S", "-c", _LAUNCHER, sys.executable, "-m", "raftkv", *words])
    cpu_s, peak_kib = map(float, output.split())
    return Cost(time.monotonic() - began, cpu_s, peak_kib / 1024)


def compare(address: str, folder: Path, runs: int) -> None:
    costs: dict[tuple[str, str], list[Cost]] = defaultdict(list)
    sizes = {}
    for _ in range(runs):
        for form, options in _FORMS.items():
            folder.mkdir()
            costs["BACKUP", form].append(cost_of(address, "BACKUP", folder, *options))
            [backup] = folder.iterdir()
            sizes[form] = backup.stat().st_size
            costs["restore", form].append(cost_of("restore", backup, "1", address, "--data-dir", folder / "node"))
            shutil.rmtree(folder)
    plain, compressed = sizes.values()
    print(f"{plain / 1e6:.2f} MB plain, {compressed / 1e6:.2f} MB compressed: {plain / compressed:.1f} times smaller")
    for (command, form), found in sorted(costs.items()):
        cost = Cost(*map(median, zip(*found, strict=True)))
        print(f"  {command}, {form}: {cost.seconds:.2f} s, CPU {cost.cpu_s:.2f} s, {cost.peak_mib:.1f} MiB", flush=True)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--megabytes", type=int, nargs="+", default=[1, 100], help="the total size of the values")
    parser.add_argument("--runs", type=int, default=3)
    given = parser.parse_args()
    for megabytes in given.megabytes:
        with tempfile.TemporaryDirectory() as directory, StandaloneCluster(Path(directory), 1) as cluster:
            cluster.start()
            with cluster.client(timeout=120.0) as client:
                add_orders(client, megabytes * 10**6)
            compare(cluster.addresses[0], Path(directory, "backups"), given.runs)


if __name__ == "__main__":
    main()
