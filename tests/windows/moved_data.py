"""`python -m tests.windows.moved_data DIRECTORY ADDRESS ROUND`: checks the keys of earlier rounds, and adds more.

scripts/test_windows.sh runs the rounds on Linux and under Wine in turn. Each leaves a snapshot and later entries.
"""

import sys
from pathlib import Path

from raftkv import RaftNode
from tests.support.processes import wait_until

ALL_BYTES = bytes(range(256)) + b"\r\n"
"""A file in Windows' text mode would change the line ends, and end at the byte 0x1A."""


def keys_of(round_: int) -> dict[bytes, bytes]:
    return {b"%d/%d" % (round_, number): ALL_BYTES * number for number in range(150)}


def check_and_write(directory: Path, address: str, round_: int) -> None:
    def snapshots():
        return {path for path in directory.glob("snapshot-*") if not path.suffix}

    expected = {key: value for earlier in range(round_) for key, value in keys_of(earlier).items()}
    old_snapshots = snapshots()
    with RaftNode(1, [address], directory, {"SNAPSHOT_LOG_ENTRIES": 100}) as node:
        client = node.client(60)
        assert {key: client.get(key) for key in client.keys()} == expected  # noqa: SIM118 (not a dict)
        *most, last = keys_of(round_).items()
        for key, value in most:
            client.set(key, value)
        wait_until(lambda: client.set(*most[-1]) or snapshots() - old_snapshots, "the node saves a snapshot")
        client.set(*last)
    print(f"{sys.platform}: the data directory had all {len(expected)} keys of earlier rounds")


if __name__ == "__main__":
    check_and_write(Path(sys.argv[1]), sys.argv[2], int(sys.argv[3]))
