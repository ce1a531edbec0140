"""Names the modules that a wheel has in compiled form, mostly those that run for every read or write.

scripts/package/build_backend.py says when they are compiled. mypyc makes C of the same source that plain Python runs,
and the wheel has the source as well. With RAFTKV_OPTIMIZE=0, for tests, compiling takes a third of the time.
"""

from __future__ import annotations

import os
from itertools import chain
from pathlib import Path
from runpy import run_path
from shutil import rmtree

from setuptools import Extension, setup
from setuptools.command.build_py import build_py

BUILD = "build/package"
"""setuptools refuses sources with an absolute path, so this cannot be a temporary directory."""
GROUPS = {
    "raftkv._rpc": """
        rpc/call rpc/channel rpc/connection rpc/counting/calls rpc/counting/limits rpc/counting/tally rpc/frames
        rpc/headers rpc/hpack rpc/http2 rpc/loop rpc/messages rpc/methods rpc/stream
    """,
    "raftkv._replica": """
        peers/append_format peers/conversion peers/link peers/membership peers/registry peers/sender
        peers/snapshot_protocol peers/snapshot_receiver raft/configuration raft/configuration_change raft/core
        raft/invariants raft/log raft/member raft/messages raft/reads raft/replication raft/tracker/lease
        raft/tracker/backlog raft/tracker/own_delays raft/tracker/progress raft/tracker/quorum
        raft/tracker/delivery raft/tracker/disk_speed raft/tracker/new_connections raft/tracker/quorum_first
        raft/tracker/timeout raft/types replica/commit_times replica/inputs replica/intake replica/replica
        replica/snapshots storage/commit_mark storage/durations storage/entry_cache storage/interface storage/log_index
        storage/segment_format storage/segmented_log storage/storage
    """,
    "raftkv._state": """
        protocol/checks protocol/operations protocol/protobuf protocol/requests state/copy_on_write_dict state/effects
        state/entries state/etcd/key_values state/etcd/ranges state/etcd/requests state/etcd/responses
        state/etcd/transactions state/etcd/writes state/history state/key_index state/machine state/record
        protocol/revisions state/operations state/sessions state/store state/term_settings
        protocol/spared_keys state/quotas/admission state/quotas/eviction_order state/quotas/quota state/quotas/table
    """,
    "raftkv._server": """
        api/admission api/etcd/decoding api/etcd/methods server/backend server/kv server/limits server/methods
        server/range_reads
    """,
    "raftkv._node": """
        api/etcd/watch_stream api/peer_calls node/founding node/host node/outbox node/replica_lock node/rounds
        peers/cluster_identity server/leader_link server/watches/hub server/watches/responses server/watches/watchers
    """,
}
"""Library -> its modules. The libraries are compiled at the same time."""


def compiled_modules(directory: str) -> list[Extension]:
    """Generate 40 MB of C in `directory`, and return the extensions that setuptools builds from it."""
    from mypyc.build import mypycify  # only a build that compiles has it

    files = {library: [f"raftkv/{name}.py" for name in modules.split()] for library, modules in GROUPS.items()}
    return mypycify(
        ["--config-file=scripts/package/compile.ini", f"--cache-dir={directory}/cache", *chain(*files.values())],
        separate=[(paths, library) for library, paths in files.items()],
        opt_level=os.environ.get("RAFTKV_OPTIMIZE", "2"),  # 3 gains nothing, nor does one library for all modules
        debug_level="0",
        target_dir=directory,
    )


class BuildWithTemplates(build_py):
    """Also copies the files of deploy/ that `raftkv setup` adapts into the package."""

    def run(self) -> None:
        super().run()
        target = f"{self.build_lib}/raftkv/cli/cluster/deploy"
        self.mkpath(target)
        for path in Path("deploy").iterdir():  # fails if the folder is missing, unlike a glob
            if path.suffix in (".yaml", ".service", ".timer"):
                self.copy_file(str(path), target)


# setuptools never cleans its directory, and would pack the files of earlier builds too.
if os.path.exists(BUILD):
    rmtree(BUILD)
setup(
    cmdclass={"build_py": BuildWithTemplates},
    ext_modules=compiled_modules(BUILD) if os.environ.get("RAFTKV_COMPILE") == "yes" else [],
    long_description=run_path("scripts/package/description.py")["describe"](Path()),
    long_description_content_type="text/markdown",
    options={"build": {"build_base": BUILD}, "build_ext": {"parallel": os.cpu_count()}},
)
