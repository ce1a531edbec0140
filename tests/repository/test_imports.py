"""The package's folders are layers: a module may import from its own folder and from folders below it.

The same holds for the folders inside a folder. They and the modules beside them may import each other, but no module
imports one that imports it, directly or through others.
"""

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

PACKAGE = Path(__file__).resolve().parents[2] / "raftkv"
LAYERS = {
    "": ("lab", "contrib", "testing", "tools", "server", "client", "core", "common", "wire"),
    "client": ("coordination", "watches", "keys", "pipeline", "discovery", "access", "runtime"),
    "client/coordination": ("schedules", "queues", "holds"),
    "common": ("protocol", "rpc", "system"),
    "common/rpc": ("grpcio", "counting", "tls", "sockets"),
    "contrib": ("celery", "django"),
    "core": ("replica", "state", "storage", "raft"),
    "core/state": ("quotas", "coordination", "etcd", "deadlines", "auth"),
    "lab": ("runner", "part2"),
    "server": ("node", "api", "services", "peers", "web", "config"),
    "server/api": ("http", "standard", "relay", "native", "etcd"),
    "server/node": ("monitors", "sizing"),
    "server/peers": ("bootstrap", "snapshot", "transport"),
    "server/services": (
        *("coordination", "observation", "users", "leases", "watches", "kv"),
        *("membership", "requests", "admission", "auth"),
    ),
    "tools": ("playground", "local", "shell", "deploy", "etcd", "datadir", "daemon", "doctor", "console"),
    "tools/deploy": ("rollout", "ssh", "members", "editing", "planning", "rendering"),
    "tools/shell": ("top", "commands"),
}
"""Folder -> the folders in it, from the top down."""
SELF_CONTAINED = {"core/raft": (), "common/rpc": ("common/system",), "common/system": ()}
"""Folder -> the only other folders that it imports from. These can be read and tested by themselves."""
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


def is_in(path: str, *folders: str) -> bool:
    return f"{path}/".startswith(tuple(f"{folder}/" for folder in folders))


def may_import(folder: str, name: str) -> bool:
    target = "/".join(name.split(".")[1:])
    top = target.partition("/")[0]
    if top in FOR_ALL:
        return True
    if top not in LAYERS[""]:
        target = "client"  # the names that the package itself offers to programs come from there
    shared = commonpath([folder, target])
    here, there = (path.removeprefix(shared).strip("/").partition("/")[0] for path in (folder, target))
    for own, others in SELF_CONTAINED.items():
        if is_in(folder, own) and not is_in(target, own, *others):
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
        if is_in(folder_of(path), *folders)
        and any(name.startswith(prefixes) for name in imported_names(path.read_text("utf-8"), folder_of(path)))
    }


def test_no_api_imports_another() -> None:
    apis = LAYERS["server/api"]
    for api in apis:
        assert importers((f"server/api/{api}",), *(f"server.api.{other}" for other in apis if other != api)) == set()


def test_services_and_apis_do_not_import_the_client() -> None:
    assert importers(("server/services", "server/api"), "client") == set()


def test_only_the_proposer_begins_linearizable_reads() -> None:
    """A read that went past it would miss the quorum's confirmation, and wait for a round of heartbeats."""
    paths = [path for path in MODULES if is_in(folder_of(path), "server/services", "server/api")]
    query = "raftkv.core.replica.inputs.Query"
    found = [path.name for path in paths if query in imported_names(path.read_text("utf-8"), folder_of(path))]
    assert found == ["proposer.py"]


def test_nothing_imports_the_lab_which_runs_a_users_code() -> None:
    assert importers(tuple(folder for folder in LAYERS[""] if folder != "lab"), "lab") == set()


def test_client_needs_a_nodes_code_only_to_check_a_backup() -> None:
    assert importers(("client",), "core.replica", "core.state", "core.storage") == {"client/backup_file.py"}


def private_imports(source: str, folder: str) -> list[str]:
    """ruff finds the use of a private attribute (SLF001), but allows a private import within one package."""
    return [name for name in imported_names(source, folder) if "._" in name and not name.endswith("__")]


def test_adapters_and_programs_import_no_private_name() -> None:
    paths = [path for path in MODULES if is_in(folder_of(path), "contrib", "tools")]
    assert [name for path in paths for name in private_imports(path.read_text("utf-8"), folder_of(path))] == []


def test_private_import_is_named() -> None:
    source = "import _thread\nfrom raftkv import __version__\nfrom ..client.users import Users, _name"
    assert private_imports(source, "tools") == ["raftkv.client.users._name"]


def test_adapters_import_only_public_names_and_the_internal_interface() -> None:
    paths = [path for path in MODULES if folder_of(path).startswith("contrib")]
    names = {name for path in paths for name in imported_names(path.read_text("utf-8"), folder_of(path))}
    names -= {f"raftkv.{name}" for name in raftkv.__all__}
    assert {name for name in names if not name.startswith(("raftkv.contrib", "raftkv.client.internal"))} == set()


def test_node_opens_its_streams_by_the_chosen_transport() -> None:
    of_node = [path for path in MODULES if not is_in(folder_of(path), "common", "client")]
    built_in = "raftkv.common.rpc.stream.Stream"
    assert [path.name for path in of_node if built_in in imported_names(path.read_text("utf-8"), folder_of(path))] == []


def test_every_folder_is_a_layer() -> None:
    folders = defaultdict(set)
    for path in PACKAGE.rglob("*/__init__.py"):
        folders[folder_of(path.parent)].add(path.parent.name)
    assert {folder: inner for folder, inner in folders.items() if len(inner) > 1} == {
        folder: set(order) for folder, order in LAYERS.items()
    }


def test_upward_import_is_named() -> None:
    source = "from raftkv.server.node.node import NodeRuntime\nfrom raftkv.core.raft.types import Entry"
    assert violations(source, "server/peers") == ["raftkv.server.node.node.NodeRuntime"]
    assert violations("from ...server.node import node", "core/state") == ["raftkv.server.node.node"]
    assert violations("import raftkv.wire", "common/rpc") == ["raftkv.wire"]
    assert violations("from raftkv.common.system import clock", "core/raft") == ["raftkv.common.system.clock"]


def test_upward_import_inside_a_folder_is_named() -> None:
    source = "from raftkv.server.services.watches.hub import EventHub"
    assert violations(source, "server/services/auth") == ["raftkv.server.services.watches.hub.EventHub"]
    assert violations("from ..watches import hub", "server/services/auth") == ["raftkv.server.services.watches.hub"]
    assert violations(source, "server/services") == []


def test_names_of_the_package_count_as_imports_from_the_client_library() -> None:
    assert violations("from raftkv import Client", "core/state") == ["raftkv.Client"]
    assert violations("import raftkv", "common/rpc") == ["raftkv"]
    assert violations("from raftkv import Client", "tools") == []


def test_the_version_is_for_all() -> None:
    assert violations("from raftkv.version import __version__", "common/rpc") == []


def test_imports_have_no_cycle() -> None:
    assert find_cycle(imports_of_each_module()) == []


def test_cycle_is_named() -> None:
    imports = {"a": {"b"}, "b": {"c", "d"}, "c": {"a"}, "d": set()}
    cycle = find_cycle(imports)
    assert set(cycle) == {"a", "b", "c"}
    assert all(imported in imports[module] for module, imported in pairwise(cycle))
