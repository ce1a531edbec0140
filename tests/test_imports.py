"""The package's folders are layers: a module may import from its own folder and from folders below it.

The same holds for the folders inside a folder. They and the modules beside them may import each other, but no module
imports one that imports it, directly or through others.
"""

from __future__ import annotations

import ast
from collections import defaultdict
from collections.abc import Mapping
from functools import cache
from graphlib import CycleError, TopologicalSorter
from importlib.util import resolve_name
from itertools import pairwise
from os.path import commonpath
from pathlib import Path

import raftkv

PACKAGE = Path(__file__).resolve().parent.parent / "raftkv"
LAYERS = {
    "": (
        "lab",
        *("contrib", "playground", "testing", "local", "cli", "node", "api", "server", "doctor", "client", "peers"),
        *("config", "view", "replica"),
        *("state", "storage", "raft", "protocol", "rpc", "wire"),
    ),
    "api": ("http", "standard", "relay", "native", "etcd"),
    "cli": ("cluster", "shell", "top", "commands", "etcd", "daemon"),
    "cli/cluster": ("rollout", "ssh", "members", "editing", "planning", "rendering"),
    "client": ("coordination", "watches", "keys", "pipeline", "discovery", "access", "runtime"),
    "client/coordination": ("schedules", "queues", "holds"),
    "contrib": ("celery", "django"),
    "lab": ("runner", "part2"),
    "rpc": ("grpcio", "counting", "tls", "sockets"),
    "server": ("observation", "watches", "leases", "access"),
    "state": ("quotas", "coordination", "etcd", "deadlines", "auth"),
}
"""Folder -> the folders in it, from the top down."""
SELF_CONTAINED = {"raft", "rpc"}
"""Folders that import nothing from any other, so that they can be read and tested by themselves."""
FOR_ALL = {"compiling", "version"}
"""Modules that every folder may import."""
MODULES = sorted(path for path in PACKAGE.rglob("*.py") if path.parent != PACKAGE and "wire" not in path.parts)


def folder_of(path: Path) -> str:
    return "/".join(path.relative_to(PACKAGE).parent.parts)


@cache
def imported_names(source: str, folder: str) -> list[str]:
    """Everything of the package that a module in `folder` imports, wherever the import stands."""
    package = ".".join(("raftkv", *folder.split("/")))
    names = []
    for node in ast.walk(ast.parse(source)):
        if isinstance(node, ast.Import):
            names += [alias.name for alias in node.names]
        elif isinstance(node, ast.ImportFrom):
            module = resolve_name("." * node.level + (node.module or ""), package)
            names += [f"{module}.{alias.name}" for alias in node.names]
    return [name for name in names if name.partition(".")[0] == "raftkv"]


def imports_of_each_module() -> dict[str, set[str]]:
    """Module -> the modules that it imports. Packages are left out: they only offer names of their modules."""
    paths = {".".join(("raftkv", *path.relative_to(PACKAGE).with_suffix("").parts)): path for path in MODULES}
    modules = {name: path for name, path in paths.items() if path.name != "__init__.py"}
    return {
        name: {
            module
            for imported in imported_names(path.read_text(encoding="utf-8"), folder_of(path))
            for module in (imported, imported.rpartition(".")[0])  # a name may be a module's or in a module
            if module in modules
        }
        for name, path in modules.items()
    }


def find_cycle(imports: Mapping[str, set[str]]) -> list[str]:
    """Modules of which each imports the next one, from one back to itself; empty if there is no cycle."""
    try:
        TopologicalSorter(imports).prepare()
    except CycleError as error:
        return list(reversed(error.args[1]))
    return []


def may_import(folder: str, name: str) -> bool:
    target = "/".join(name.split(".")[1:])
    top = target.partition("/")[0]
    if top in FOR_ALL:
        return True
    if top not in LAYERS[""]:
        target = "client"  # the names that the package itself offers to programs come from there
    shared = commonpath([folder, target])
    here, there = (path.removeprefix(shared).strip("/").partition("/")[0] for path in (folder, target))
    if not shared and here in SELF_CONTAINED:
        return False
    order = LAYERS.get(shared, ())
    return here not in order or there not in order or order.index(here) < order.index(there)


def violations(source: str, folder: str) -> list[str]:
    """The imports that point upwards, or out of a self-contained folder."""
    return [name for name in imported_names(source, folder) if not may_import(folder, name)]


def test_modules_import_only_downwards() -> None:
    found = {str(path.relative_to(PACKAGE)): violations(path.read_text("utf-8"), folder_of(path)) for path in MODULES}
    assert {module: imports for module, imports in found.items() if imports} == {}


def importers(folders: tuple[str, ...], *targets: str) -> set[str]:
    """The modules in these folders that import from any of the target folders."""
    prefixes = tuple(f"raftkv.{target}." for target in targets)
    return {
        str(path.relative_to(PACKAGE))
        for path in MODULES
        if f"{folder_of(path)}/".startswith(tuple(f"{folder}/" for folder in folders))
        and any(name.startswith(prefixes) for name in imported_names(path.read_text("utf-8"), folder_of(path)))
    }


def test_no_api_imports_another() -> None:
    for api in LAYERS["api"]:
        assert importers((f"api/{api}",), *(f"api.{other}" for other in LAYERS["api"] if other != api)) == set()


def test_server_and_apis_do_not_import_the_client() -> None:
    assert importers(("server", "api"), "client", "doctor") == set()


def test_nothing_imports_the_lab_which_runs_a_users_code() -> None:
    assert importers(tuple(folder for folder in LAYERS[""] if folder != "lab"), "lab") == set()


def test_client_needs_a_nodes_code_only_to_check_a_backup() -> None:
    assert importers(("client",), "peers", "view", "replica", "state", "storage") == {"client/backup_file.py"}


def private_imports(source: str, folder: str) -> list[str]:
    """ruff finds the use of a private attribute (SLF001), but allows a private import within one package."""
    return [name for name in imported_names(source, folder) if "._" in name and not name.endswith("__")]


def test_adapters_and_programs_import_no_private_name() -> None:
    paths = [path for path in MODULES if folder_of(path).partition("/")[0] in ("contrib", "cli", "doctor")]
    assert [name for path in paths for name in private_imports(path.read_text("utf-8"), folder_of(path))] == []


def test_private_import_is_named() -> None:
    source = "import _thread\nfrom raftkv import __version__\nfrom ..client.users import Users, _name"
    assert private_imports(source, "cli") == ["raftkv.client.users._name"]


def test_adapters_import_only_public_names_and_the_internal_interface() -> None:
    paths = [path for path in MODULES if folder_of(path).startswith("contrib")]
    names = {name for path in paths for name in imported_names(path.read_text("utf-8"), folder_of(path))}
    names -= {f"raftkv.{name}" for name in raftkv.__all__}
    assert {name for name in names if not name.startswith(("raftkv.contrib", "raftkv.client.internal"))} == set()


def test_node_opens_its_streams_by_the_chosen_transport() -> None:
    of_node = [path for path in MODULES if folder_of(path).partition("/")[0] not in ("rpc", "protocol", "client")]
    built_in = "raftkv.rpc.stream.Stream"
    assert [path.name for path in of_node if built_in in imported_names(path.read_text("utf-8"), folder_of(path))] == []


def test_every_folder_is_a_layer() -> None:
    folders = defaultdict(set)
    for path in PACKAGE.rglob("*/__init__.py"):
        folders[folder_of(path.parent)].add(path.parent.name)
    assert {folder: inner for folder, inner in folders.items() if len(inner) > 1} == {
        folder: set(order) for folder, order in LAYERS.items()
    }


def test_upward_import_is_named() -> None:
    source = "from raftkv.node.embedded import RaftNode\nfrom raftkv.raft.types import Entry"
    assert violations(source, "peers") == ["raftkv.node.embedded.RaftNode"]
    assert violations("from ..node.embedded import RaftNode", "state") == ["raftkv.node.embedded.RaftNode"]
    assert violations("import raftkv.wire", "rpc") == ["raftkv.wire"]


def test_upward_import_inside_a_folder_is_named() -> None:
    source = "from raftkv.server.watches.hub import EventHub"
    assert violations(source, "server/access") == ["raftkv.server.watches.hub.EventHub"]
    assert violations("from ..watches import hub", "server/access") == ["raftkv.server.watches.hub"]
    assert violations(source, "server") == []


def test_names_of_the_package_count_as_imports_from_the_client_library() -> None:
    assert violations("from raftkv import Client", "state") == ["raftkv.Client"]
    assert violations("import raftkv", "rpc") == ["raftkv"]
    assert violations("from raftkv import Client", "cli") == []


def test_the_version_is_for_all() -> None:
    assert violations("from raftkv.version import __version__", "rpc") == []


def test_imports_have_no_cycle() -> None:
    assert find_cycle(imports_of_each_module()) == []


def test_cycle_is_named() -> None:
    imports = {"a": {"b"}, "b": {"c", "d"}, "c": {"a"}, "d": set()}
    cycle = find_cycle(imports)
    assert set(cycle) == {"a", "b", "c"}
    assert all(imported in imports[module] for module, imported in pairwise(cycle))
