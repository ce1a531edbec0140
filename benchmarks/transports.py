"""What grpcio costs: two clusters of three members, one on each transport, take turns under the same load.

python -m benchmarks.transports [--seconds S]

The library uses the transport of its cluster. Prints a table in Markdown: calls per second as the median of all rounds.
"""

import argparse
import tempfile
from contextlib import ExitStack
from pathlib import Path

import grpc

from benchmarks.tls import compare, works
from raftkv import Client
from raftkv.common.rpc.transports import BUILTIN, GRPCIO, TRANSPORTS
from tests.support.standalone import StandaloneCluster


def main() -> None:
    parser = argparse.ArgumentParser(description="What grpcio costs.")
    parser.add_argument("--seconds", type=float, default=0.2, help="the length of a round")
    seconds = parser.parse_args().seconds
    with tempfile.TemporaryDirectory() as directory, ExitStack() as stack:
        measured = {}
        for name in TRANSPORTS:
            cluster = stack.enter_context(StandaloneCluster(Path(directory, name), settings={"TRANSPORT": name}))
            cluster.start()
            client = stack.enter_context(Client(cluster.addresses, profile=False, transport=name))
            channel = stack.enter_context(grpc.insecure_channel(cluster.leader().address))
            measured[name] = works(client, channel)
        print("| calls | per second, built-in | on grpcio | ratio |\n|---|---:|---:|---:|")
        for work in measured[BUILTIN]:
            found = compare({name: measured[name][work] for name in TRANSPORTS}, seconds)
            builtin, grpcio = found[BUILTIN].rate, found[GRPCIO].rate
            print(f"| {work} | {builtin:,.0f} | {grpcio:,.0f} | **{builtin / grpcio:.1f}x** |", flush=True)


if __name__ == "__main__":
    main()
