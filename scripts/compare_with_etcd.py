#!/usr/bin/env python3
"""Sends random requests to etcd and to our nodes, and shows the first ones that they respond differently."""

import argparse
import sys
from pathlib import Path

sys.path.insert(0, str(Path(__file__).resolve().parent.parent))

from tests.harness.etcd.comparison import ETCD, compare


def main():
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--seed", type=int, default=1, help="the first one")
    parser.add_argument("--seeds", type=int, default=1, help="how many")
    parser.add_argument("--requests", type=int, default=2000, help="for each seed")
    parser.add_argument("--members", type=int, default=1, help="of our cluster, which take turns")
    arguments = parser.parse_args()
    if ETCD is None:
        print("etcd is not installed (Debian: etcd-server)", file=sys.stderr)
        return 1
    for seed in range(arguments.seed, arguments.seed + arguments.seeds):
        report = compare(seed, arguments.requests, arguments.members)
        if report:
            print(report)
            return 1
        print(f"seed {seed}: {arguments.requests} requests, no difference", flush=True)
    return 0


if __name__ == "__main__":
    sys.exit(main())
