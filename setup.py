"""Names the modules that a wheel has in compiled form, mostly those that run for every read or write.

scripts/package/build_backend.py says when they are compiled. mypyc makes C of the same source that plain Python runs,
and the wheel has the source as well. With RAFTKV_OPTIMIZE=0, for tests, compiling takes a third of the time.
"""

import os
import sys
import sysconfig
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
        common/rpc/call common/rpc/channel common/rpc/connection common/rpc/counting/calls common/rpc/counting/limits
        common/rpc/counting/tally common/rpc/frames common/rpc/headers common/rpc/hpack common/rpc/http2 common/rpc/loop
        common/rpc/messages common/rpc/methods common/rpc/stream
    """,
    "raftkv._replica": """
        core/raft/configuration core/raft/configuration_change core/raft/core core/raft/invariants core/raft/log
        core/raft/member core/raft/messages core/raft/reads core/raft/replication core/raft/tracker/backlog
        core/raft/tracker/confirmation core/raft/tracker/delivery core/raft/tracker/disk_speed core/raft/tracker/lease
        core/raft/tracker/new_connections core/raft/tracker/own_delays core/raft/tracker/progress
        core/raft/tracker/quorum core/raft/tracker/quorum_first core/raft/tracker/timeout core/raft/types
        core/replica/commit_times core/replica/confirmation_tracker core/replica/groups core/replica/inputs
        core/replica/intake core/replica/replica core/replica/snapshots
        core/storage/commit_mark core/storage/durations core/storage/entry_cache core/storage/interface
        core/storage/log_index core/storage/segment_format core/storage/segmented_log core/storage/storage
        server/peers/confirmer server/peers/membership server/peers/registry server/peers/snapshot/protocol
        server/peers/snapshot/receiver server/peers/transport/append_format server/peers/transport/confirm_stream
        server/peers/transport/conversion server/peers/transport/link server/peers/transport/sender
    """,
    "raftkv._state": """
        common/protocol/checks common/protocol/operations common/protocol/protobuf common/protocol/requests
        common/protocol/revisions common/protocol/spared_keys core/state/copy_on_write_dict core/state/effects
        core/state/entries core/state/etcd/key_values core/state/etcd/ranges core/state/etcd/requests
        core/state/etcd/responses core/state/etcd/transactions core/state/etcd/writes core/state/history
        core/state/key_index core/state/machine core/state/operations core/state/quotas/admission
        core/state/quotas/eviction_order core/state/quotas/quota core/state/quotas/table core/state/record
        core/state/sessions core/state/store core/state/term_settings
        common/protocol/guards common/protocol/lock_keys common/protocol/queue_keys core/state/auth/lease_rights
        core/state/auth/rights core/state/coordination/guards core/state/coordination/holders
        core/state/coordination/job_index core/state/coordination/job_order core/state/coordination/job_outcomes
        core/state/coordination/job_times core/state/coordination/locks core/state/coordination/queue_limits
        core/state/coordination/queue_table core/state/coordination/queues core/state/coordination/results
        core/state/coordination/started_jobs core/state/coordination/ticket_index core/state/etcd/leases
        core/state/revision_times
    """,
    "raftkv._server": """
        server/api/etcd/decoding server/api/etcd/methods server/api/state_gate server/services/admission/limits
        server/services/auth/batches server/services/kv/range_reads server/services/kv/service server/services/methods
        server/services/requests/proposer
    """,
    "raftkv._node": """
        server/api/etcd/watch_stream server/node/host server/node/outbox server/node/replica_lock server/node/rounds
        server/peers/bootstrap/cluster_identity server/peers/bootstrap/drivers/founding server/peers/transport/receiver
        server/services/requests/forwarding server/services/watches/hub server/services/watches/responses
        server/services/watches/watchers
    """,
}
"""Library -> its modules. The libraries are compiled at the same time."""


def compiled_modules(directory: str) -> list[Extension]:
    """Generate 40 MB of C in `directory`, and return the extensions that setuptools builds from it."""
    from mypyc.build import mypycify  # only a build that compiles has it

    files = {library: [f"raftkv/{name}.py" for name in modules.split()] for library, modules in GROUPS.items()}
    extensions = mypycify(
        ["--config-file=scripts/package/compile.ini", f"--cache-dir={directory}/cache", *chain(*files.values())],
        separate=[(paths, library) for library, paths in files.items()],
        opt_level=os.environ.get("RAFTKV_OPTIMIZE", "2"),  # 3 gains nothing, nor does one library for all modules
        debug_level="0",
        target_dir=directory,
    )
    is_free_threaded = sysconfig.get_config_var("Py_GIL_DISABLED")  # importlib then creates the modules itself
    for extension in extensions:
        if not is_free_threaded and not extension.name.endswith("__mypyc"):
            leave_loader_to_importlib(Path(*extension.sources))
    return extensions


def leave_loader_to_importlib(shim: Path) -> None:
    """Change the C file that imports a module from its library, so that importlib sets the module's `__loader__`.

    mypyc expects a library beside the package, and gives the loader a wrong path if it is inside. Python 3.15 then
    warns about each traceback through the module, and under `-W error` logging an exception would raise another one.
    """
    module = "((PyObject *(*)(void))init_func)()"
    reset = f'tmp = {module}; return tmp && PyObject_SetAttrString(tmp, "__loader__", Py_None) == 0 ? tmp : NULL;'
    before, found, after = shim.read_text().partition(f"return {module};")
    if not found:
        sys.exit(f"raftkv: this mypyc generates another {shim.name}: adapt leave_loader_to_importlib in setup.py")
    shim.write_text(before + reset + after)


class BuildWithTemplates(build_py):
    """Also copies the files of deploy/ that `raftkv setup` adapts into the package."""

    def run(self) -> None:
        super().run()
        target = f"{self.build_lib}/raftkv/tools/deploy/deploy"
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
