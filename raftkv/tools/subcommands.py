"""The commands of `raftkv` that are programs of their own, and so do not exist at the prompt."""

from collections.abc import Sequence
from importlib import import_module
from typing import Final, NamedTuple

from raftkv.common.system.packages import refuse_fallbacks
from raftkv.common.system.platforms import require_posix
from raftkv.tools.console import startup


class Tool(NamedTuple):
    usage: str
    does: str
    module: str
    """The module with the tool's `main`. It is imported only to run the tool."""
    switches: tuple[str, ...] = ()
    """The tool's options that take no value. If the tool's name follows any other option, it is that option's value."""


_ADMIN: Final = "raftkv.tools.datadir.main"
TOOLS_BY_TASK: Final = {
    "start a server": (
        Tool("serve", "run one node on this machine, or a cluster with --nodes 3", "raftkv.tools.local.serve"),
        Tool(
            "playground",
            "run a cluster with a web page on which you can inject failures",
            "raftkv.tools.playground.main",
            ("--no-browser",),
        ),
    ),
    "learn Raft": (
        Tool("lab", "write a Raft node, check it, and run it as a cluster", "raftkv.lab.main", ("--json",)),
    ),
    "set up a secured cluster": (
        Tool(
            "setup",
            "write the cluster's folder, for systemd, Compose or Kubernetes",
            "raftkv.tools.deploy.setup",
            ("--renew", "--force", "--ssh"),
        ),
        Tool(
            "apply",
            "install that folder on the machines, over ssh",
            "raftkv.tools.deploy.apply",
            ("--dry-run", "--yes", "--overwrite", "--no-backup", "--verbose"),
        ),
        Tool(
            "init",
            "initialize the new cluster once its nodes are running",
            "raftkv.tools.deploy.init",
            ("--ssh",),
        ),
        Tool(
            "app add", "create the user, quotas and profile of an application", "raftkv.tools.deploy.apps", ("--ssh",)
        ),
        Tool("cert", "create TLS certificates, if you do not use setup", "raftkv.tools.deploy.cert"),
    ),
    "work on the data directory of a stopped node": (
        Tool("dump", "print a member's identity, metadata and log (works on a running node too)", _ADMIN, ("--full",)),
        Tool(
            "restore",
            "create a member of a new cluster from a backup or an etcd snapshot",
            _ADMIN,
            ("--together", "--replaces-original"),
        ),
        Tool(
            "recover",
            "create a new cluster in the node's directory after the loss of a majority",
            "raftkv.tools.datadir.recover",
            ("--set-aside", "--even-if-superseded", "--replaces-original"),
        ),
        Tool(
            "force-new-cluster",
            "create a one-member cluster in a new directory; LOSES writes that the member lacks",
            _ADMIN,
            ("--accept-that-acknowledged-writes-may-be-lost", "--replaces-original"),
        ),
        Tool("set-addresses", "update a member's stored addresses after all members have moved", _ADMIN),
    ),
}
TOOLS: Final = {tool.usage.split()[0]: tool for tools in TOOLS_BY_TASK.values() for tool in tools}


def run_tool(name: str, arguments: Sequence[str]) -> int:
    """Import and run a tool, and return its exit status."""
    # These tools keep secrets in their folder, and rely on POSIX file modes to protect them.
    if name in ("setup", "apply", "init", "app"):
        require_posix(name)
    if name not in ("cert", "lab"):
        startup.require_packages_of_node()
    # The nodes of `serve` do not start through raft_node.py, so they cannot use the fallbacks for missing packages.
    if name == "serve":
        refuse_fallbacks()
    module = TOOLS[name].module
    status: int = import_module(module).main([name, *arguments] if module == _ADMIN else arguments)
    return status
