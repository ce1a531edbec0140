"""Rules for the source: the algorithm is pure, the generated code is current, files and documents are in order."""

import ast
import hashlib
import os
import re
import subprocess
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.support.long_tests import long_test, quick_test
from tests.support.requirements import lower_bound

ROOT = Path(__file__).resolve().parents[2]
NOT_OURS = {"data", "build", "dist"}
NAMES = (
    *(f"etcd/{name}" for name in ("kv", "auth", "rpc", "lock", "election")),
    "standard/health",
    "standard/reflection",
)
SOURCES = {"raft.proto", *(f"raftkv/wire/{name}.proto" for name in NAMES)}
GENERATED = {
    *("raft_pb2.py", "raft_pb2.pyi", "raft_pb2_grpc.py", "raft_pb2_grpc.pyi"),
    *(f"{Path(name).name}_pb2{suffix}" for name in NAMES for suffix in (".py", ".pyi")),
}
TEXT_SUFFIXES = {".py", ".pyi", ".sh", ".md", ".toml", ".ini", ".proto", ".txt"}
TEXT_NAMES = {".gitignore", "LICENSE", "SHA256SUMS", "run"}
LINES_MAX = 1000

PURE_MODULES = {
    *("abc", "bisect", "collections", "contextlib", "dataclasses", "enum", "functools", "heapq"),
    *("itertools", "math", "operator", "random", "re", "types", "typing"),
}
IMPURE_BUILTINS = {"open", "print", "input", "exec", "eval", "compile", "breakpoint", "__import__", "hash", "id"}


def project_files() -> Iterator[Path]:
    """Every text file of the project, without what tools and running nodes write."""
    for directory, subdirectories, files in ROOT.walk():
        subdirectories[:] = [
            name
            for name in subdirectories
            if (name == ".ci" or not name.startswith("."))
            and name != "__pycache__"
            and not name.endswith(".egg-info")
            and not (directory == ROOT and name in NOT_OURS)
        ]
        paths = [directory / name for name in files]
        yield from (path for path in paths if path.suffix in TEXT_SUFFIXES or path.name in TEXT_NAMES)


FILES = sorted(path for path in project_files() if path.name not in GENERATED)


def files(pattern: str) -> dict[str, Path]:
    """The project's files whose path below the root matches the regular expression, by that path."""
    names = {str(path.relative_to(ROOT)): path for path in FILES}
    found = {name: path for name, path in names.items() if re.fullmatch(pattern, name)}
    assert found, pattern
    return found


def parse(path: Path) -> ast.Module:
    return ast.parse(path.read_text(encoding="utf-8"))


# ---- the algorithm is pure -------------------------------------------------------------------------------------------


def impurities(tree: ast.Module) -> list[str]:
    """What keeps a module of raftkv/core/raft from being a function of its arguments."""
    found = []
    for node in ast.walk(tree):
        if isinstance(node, ast.Import | ast.ImportFrom):
            names = [alias.name for alias in node.names]
            modules = names if isinstance(node, ast.Import) else ["." * node.level + (node.module or "")]
            found += [
                f"imports {name}"
                for name in modules
                if name.partition(".")[0] not in PURE_MODULES and not f"{name}.".startswith("raftkv.core.raft.")
            ]
            if modules == ["random"] and isinstance(node, ast.ImportFrom) and names != ["Random"]:
                found.append(f"imports {names} from random")
        elif isinstance(node, ast.Attribute) and ast.unparse(node.value) == "random" and node.attr != "Random":
            found.append(f"uses random.{node.attr}")
        elif isinstance(node, ast.Call):
            function = ast.unparse(node.func)
            found += [f"calls {function}()"] if function in {*IMPURE_BUILTINS, "random.Random", "Random"} else []
    return found


@quick_test
def test_the_algorithm_is_pure() -> None:
    modules = files(r"raftkv/core/raft/.*\.py")
    assert "raftkv/core/raft/core.py" in modules
    assert {name: found for name, path in modules.items() if (found := impurities(parse(path)))} == {}


@pytest.mark.parametrize(
    "source",
    [
        *("import time", "import os.path", "from threading import Lock", "def f():\n    import socket"),
        *(
            "from raftkv.server import node",
            "from raftkv.common.protocol.operations import Batch",
            "from ..storage import Storage",
        ),
        *("from random import random", "import random\nx = random.random()", "import random\nx = random.Random(1)"),
        *("print(1)", "open('x')"),
    ],
)
def test_impure_source_is_noticed(source: str) -> None:
    assert impurities(ast.parse(source)) != []


def test_pure_source_is_accepted() -> None:
    source = "import random\nfrom raftkv.core.raft.types import Entry\ndef f(rng: random.Random): return rng.random()"
    assert impurities(ast.parse(source)) == []


# ---- the generated code is current -----------------------------------------------------------------------------------


@quick_test
def test_the_generated_code_has_the_checksums_of_its_generation() -> None:
    lines = (ROOT / "raftkv/wire/SHA256SUMS").read_text().splitlines()
    recorded = {name: checksum for checksum, name in (line.split("  ") for line in lines)}
    assert {name for name in recorded if name.endswith(".proto")} == SOURCES
    assert {Path(name).name for name in recorded} - {Path(name).name for name in SOURCES} == GENERATED
    for name, checksum in recorded.items():
        actual = hashlib.sha256((ROOT / name).read_bytes()).hexdigest()
        assert actual == checksum, f"{name} has changed since scripts/generate.sh was run"


@long_test  # the first time it installs the pinned generator
@pytest.mark.timeout(300)
def test_generating_again_gives_the_same_code_byte_for_byte() -> None:
    done = subprocess.run([ROOT / "scripts/generate.sh", "--check"], capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stderr


def test_the_generated_code_does_not_check_the_version_of_protobuf() -> None:
    assert [path for path in ROOT.glob("raftkv/wire/**/*_pb2.py") if "runtime_version" in path.read_text()] == []


def test_the_oldest_grpcio_allowed_is_the_version_that_generated_the_code() -> None:
    stubs = (ROOT / "raftkv/wire/raft_pb2_grpc.py").read_text()
    assert f"GRPC_GENERATED_VERSION = '{lower_bound('grpcio')}'" in stubs


# ---- every file ------------------------------------------------------------------------------------------------------


def test_no_file_is_too_long_to_read() -> None:
    lengths = {name: len(path.read_text(encoding="utf-8").splitlines()) for name, path in files(".*").items()}
    assert {name: length for name, length in lengths.items() if length > LINES_MAX} == {}


def test_no_file_names_a_path_of_a_private_machine() -> None:
    private = re.compile("|".join([r"/(?:home|Users)/\w+/", "/" + "root/", re.escape(f"{ROOT}/")]))
    found = {name: private.findall(path.read_text(encoding="utf-8")) for name, path in files(".*").items()}
    assert {name: paths for name, paths in found.items() if paths} == {}


def test_git_for_windows_checks_out_the_same_files(tmp_path: Path) -> None:
    """Its defaults are CRLF line ends, and text files in place of symbolic links."""

    def checkout(name: str, *options: str) -> dict[Path, bytes | None]:
        folder = tmp_path / name
        subprocess.run(["git", *options, "checkout-index", "--all", f"--prefix={folder}/"], cwd=ROOT, check=True)
        return {path.relative_to(folder): path.read_bytes() if path.is_file() else None for path in folder.rglob("*")}

    usual = checkout("usual", "-c", "core.autocrlf=false", "-c", "core.symlinks=true")
    windows = checkout("windows", "-c", "core.autocrlf=true", "-c", "core.symlinks=false")
    assert Path("scripts/start_cluster.sh") in usual
    assert [path for path in usual if usual[path] != windows.get(path)] == []


def test_each_script_is_executable() -> None:
    scripts = files(r"scripts/[^/]*\.sh|\.ci/[^/.]*")
    assert [name for name, path in scripts.items() if not os.access(path, os.X_OK)] == []


def test_the_index_of_scripts_names_each_script_and_folder() -> None:
    named = re.findall(r"`(\w+(?:\.py|\.sh|/))`", (ROOT / "scripts/README.md").read_text(encoding="utf-8"))
    entries = {name.split("/")[1] for name in files(r"scripts/.*")} - {"README.md"}
    assert {name.rstrip("/") for name in named} == entries


@pytest.mark.parametrize("name", ["raft_node.py", "storage.py", "client.py"])
def test_a_front_door_is_a_docstring_an_import_and_a_call_of_main(name: str) -> None:
    body = parse(ROOT / name).body
    assert isinstance(body[0], ast.Expr)
    assert all(isinstance(node, ast.Import | ast.ImportFrom | ast.Assign | ast.If) for node in body[1:])
    guards = [ast.unparse(node) for node in body if isinstance(node, ast.If)]
    assert guards == ["if __name__ == '__main__':\n    sys.exit(main())"]


# ---- the documents ---------------------------------------------------------------------------------------------------


def dead_ends(text: str, directory: Path) -> set[str]:
    """The links and the paths of the repository that a document names and that do not exist."""
    links = [link for link in re.findall(r"\]\(([^)#\s]+)", text) if not re.match("[a-z]+:", link)]
    paths = re.findall(r"(?<![\w./-])(?:scripts|tests|docs|\.ci)/[\w./-]*\w", text)
    names = re.findall(r"`([\w./-]*\w\.(?:py|sh|md|ini|proto|toml)|(?:raftkv|raft)/[\w./-]*)`", text)
    # A name may leave out the directories before it, as `core.py` or `raft/core.py` does.
    there = "".join(f"{path}\n{path.parent}/\n" for path in FILES)
    return {
        *(link for link in links if not (directory / link).exists()),
        *(path for path in paths if not (ROOT / path).exists()),
        *(name for name in names if f"/{name}\n" not in there),
    }


def test_files_that_the_documents_name_exist() -> None:
    documents = files(r"[A-Z]+\.md|docs/.*\.md")
    found = {name: dead_ends(path.read_text(encoding="utf-8"), path.parent) for name, path in documents.items()}
    assert {name: missing for name, missing in found.items() if missing} == {}


def test_a_missing_file_in_a_document_is_noticed() -> None:
    text = (
        "[a](docs/a.md) [b](https://raft.github.io/) `raft/b.py` `c.py` `core.py` `raft/`\n```sh\nscripts/d.sh x\n```"
    )
    assert dead_ends(text, ROOT) == {"docs/a.md", "raft/b.py", "c.py", "scripts/d.sh"}


# ---- the tests -------------------------------------------------------------------------------------------------------


_NOW = r"time\.(?:monotonic|time|perf_counter)\(\)"
PAUSE = re.compile(r"(?:\w+\.)?(?:sleep\((?!0\))|Event\(\)\.wait\((?!\))|Timer\(|select\(\[\], \[\], \[\])")
WAIT_FOR_THE_CLOCK = re.compile(rf"wait_until\(lambda: {_NOW}")
STOPWATCH = re.compile(rf"{_NOW} - \w+ <|>=? {_NOW} - \w+$|\bseconds_\w+\(.*\) <")
NEED_REAL_TIME = {
    "tests/harness/ageing/check.py": ["leases and the history expire in other processes"],
    "tests/modules/tools/etcd/test_security.py": ["a token expires in another process"],
    "tests/modules/client/programs/test_workers.py": ["a run falls due in another process"],
    "tests/modules/client/watches/test_hub.py": ["a member sends slowly"],
    "tests/modules/contrib/celery/test_beat.py": [
        "a run falls due in another process",
        "a run falls due during an outage",
    ],
    "tests/modules/contrib/celery/test_expiry.py": ["an outage outlasts the timeouts of another process"],
    "tests/modules/contrib/celery/test_workers.py": ["a call times out in another process"],
    "tests/harness/nemesis/proxy.py": ["a link delays its data"],
    "tests/modules/server/node/test_delays.py": ["a running node measures a slow entry"],
    "tests/modules/server/node/test_idle.py": ["a running node measures a pause"],
    "tests/modules/server/peers/bootstrap/test_joining.py": ["a call uses up the time that it is given"],
    "tests/modules/server/node/test_node.py": ["a timer in grpcio's C code runs out"],
    "tests/processes/test_catching_up.py": ["the time in which real nodes catch up"],
    "tests/processes/test_deadlines.py": ["a key expires in other processes"],
    "tests/processes/test_failover.py": ["the time in which real nodes fail over"],
    "tests/stack/busy_clients.py": ["the processes of a load start at different times"],
}
"""The reason for each line that may depend on real time."""


def clock_uses(tree: ast.AST, in_loop: bool = False) -> Iterator[int]:
    """The lines that sleep or limit the elapsed time. Inside a `while` loop, a sleep is a pause between two checks."""
    for node in ast.iter_child_nodes(tree):
        if isinstance(node, ast.Call):
            text = ast.unparse(node)
            if WAIT_FOR_THE_CLOCK.match(text) or (PAUSE.match(text) and not in_loop):
                yield node.lineno
                continue
        elif isinstance(node, ast.Assert) and STOPWATCH.search(ast.unparse(node.test)):
            yield node.lineno
        enters_function = isinstance(node, ast.FunctionDef | ast.AsyncFunctionDef | ast.Lambda)
        yield from clock_uses(node, isinstance(node, ast.While) or (in_loop and not enters_function))


def test_no_test_sleeps_or_limits_the_elapsed_time() -> None:
    """The simulated programs sleep in virtual time."""
    suspect = re.compile(rf"\bsleep\(|Event\(\)\.wait|Timer\(|select\(|{_NOW}")
    paths = files(r"tests/(?!(harness/)?simulation/programs/).*\.py")
    texts = {name: path.read_text(encoding="utf-8") for name, path in paths.items()}
    found = {name: [*clock_uses(ast.parse(text))] for name, text in texts.items() if suspect.search(text)}
    assert {name: lines for name, lines in found.items() if len(lines) != len(NEED_REAL_TIME.get(name, ()))} == {}


@pytest.mark.parametrize(
    "source",
    [
        *("time.sleep(1)", "for i in x: sleep(1)", "await asyncio.sleep(0.01)", "select.select([], [], [], 1)"),
        *("threading.Event().wait(1)", "f = lambda: Event().wait(timeout=n)", "threading.Timer(1, f).start()"),
        *("wait_until(lambda: time.monotonic() > end, 'later')", "assert 1 <= time.monotonic() - began < 5"),
    ],
)
def test_a_use_of_the_clock_is_noticed(source: str) -> None:
    assert [*clock_uses(ast.parse(source))] == [1]


@pytest.mark.parametrize(
    "source",
    [
        *("while not ready(): time.sleep(0.01)", "await asyncio.sleep(0)", "await asyncio.Event().wait()"),
        *("assert done.wait(60)", "assert time.monotonic() - began >= 1"),
    ],
)
def test_a_wait_that_a_busy_machine_cannot_spoil_is_accepted(source: str) -> None:
    assert [*clock_uses(ast.parse(source))] == []
