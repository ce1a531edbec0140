"""Names the modules that a wheel has in compiled form, mostly those that run for every read or write.

scripts/build_backend.py says when they are compiled. mypyc makes C of the same source that plain Python runs, and the
wheel has the source as well. With RAFTKV_OPTIMIZE=0, for tests, compiling takes a third of the time.
"""

from __future__ import annotations

import os
from itertools import chain
from pathlib import Path
from runpy import run_path
from tempfile import TemporaryDirectory

from setuptools import Extension, setup

GROUPS = {
    "raftkv._rpc": [
        *("raftkv/rpc/call.py", "raftkv/rpc/channel.py", "raftkv/rpc/connection.py", "raftkv/rpc/frames.py"),
        *("raftkv/rpc/counting/calls.py", "raftkv/rpc/counting/limits.py", "raftkv/rpc/counting/tally.py"),
        *("raftkv/rpc/headers.py", "raftkv/rpc/hpack.py", "raftkv/rpc/http2.py", "raftkv/rpc/loop.py"),
        *("raftkv/rpc/messages.py", "raftkv/rpc/methods.py", "raftkv/rpc/stream.py"),
    ],
    "raftkv._replica": [
        *("raftkv/peers/append_format.py", "raftkv/peers/conversion.py", "raftkv/peers/membership.py"),
        "raftkv/peers/registry.py",
        *("raftkv/peers/sender.py", "raftkv/peers/snapshot_protocol.py", "raftkv/peers/snapshot_receiver.py"),
        *("raftkv/raft/core.py", "raftkv/raft/configuration.py", "raftkv/raft/configuration_change.py"),
        *("raftkv/raft/invariants.py", "raftkv/raft/log.py", "raftkv/raft/member.py", "raftkv/raft/messages.py"),
        *("raftkv/raft/reads.py", "raftkv/raft/replication.py", "raftkv/raft/types.py"),
        *("raftkv/raft/tracker/lease.py", "raftkv/raft/tracker/progress.py", "raftkv/raft/tracker/quorum.py"),
        *("raftkv/raft/tracker/quorum_first.py", "raftkv/replica/inputs.py", "raftkv/replica/replica.py"),
        *("raftkv/replica/commit_times.py", "raftkv/replica/snapshots.py"),
        *("raftkv/storage/durations.py", "raftkv/storage/entry_cache.py"),
        *("raftkv/storage/interface.py", "raftkv/storage/log_index.py", "raftkv/storage/segment_format.py"),
        *("raftkv/storage/segmented_log.py", "raftkv/storage/storage.py"),
    ],
    "raftkv._state": [
        *("raftkv/state/copy_on_write_dict.py", "raftkv/state/history.py", "raftkv/state/key_index.py"),
        *("raftkv/state/machine.py", "raftkv/state/record.py", "raftkv/state/store.py"),
        *("raftkv/protocol/operations.py", "raftkv/protocol/protobuf.py"),
        *("raftkv/protocol/checks.py", "raftkv/state/etcd/ranges.py", "raftkv/state/etcd/requests.py"),
        *("raftkv/protocol/requests.py", "raftkv/state/etcd/transactions.py", "raftkv/state/etcd/writes.py"),
        "raftkv/state/etcd/responses.py",
        *(
            "raftkv/state/etcd/key_values.py",
            "raftkv/state/effects.py",
            "raftkv/state/entries.py",
            "raftkv/state/term_settings.py",
        ),
    ],
    "raftkv._server": [
        *("raftkv/server/range_reads.py", "raftkv/server/limits.py", "raftkv/server/methods.py"),
        *("raftkv/api/admission.py", "raftkv/server/backend.py"),
        *("raftkv/server/kv.py", "raftkv/api/etcd/methods.py", "raftkv/api/etcd/decoding.py"),
    ],
    "raftkv._node": [
        *("raftkv/node/clock.py", "raftkv/node/node.py", "raftkv/node/replica_lock.py"),
        *("raftkv/server/leader_link.py", "raftkv/server/watches/hub.py"),
        *("raftkv/server/watches/responses.py", "raftkv/api/etcd/watch_stream.py"),
        *("raftkv/server/watches/watchers.py", "raftkv/api/peer_calls.py"),
    ],
}
"""Library -> its modules. The libraries are compiled at the same time."""


def compiled_modules(directory: str) -> list[Extension]:
    """Generate 40 MB of C in `directory`, and return the extensions that setuptools builds from it."""
    from mypyc.build import mypycify  # only a build that compiles has it

    return mypycify(
        ["--config-file=scripts/compile.ini", f"--cache-dir={directory}/cache", *chain(*GROUPS.values())],
        separate=[(modules, library) for library, modules in GROUPS.items()],
        opt_level=os.environ.get("RAFTKV_OPTIMIZE", "2"),  # 3 gains nothing, nor does one library for all modules
        debug_level="0",
        target_dir=directory,
    )


with TemporaryDirectory(prefix="raftkv-build-") as directory:
    setup(
        ext_modules=compiled_modules(directory) if os.environ.get("RAFTKV_COMPILE") == "yes" else [],
        long_description=run_path("scripts/description.py")["describe"](Path()),
        long_description_content_type="text/markdown",
        options={"build_ext": {"parallel": os.cpu_count()}},
    )
