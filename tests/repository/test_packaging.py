"""Releases: their contents, and that they work in an empty environment."""

import inspect
import os
import re
import shutil
import subprocess
import sys
import tarfile
import zipfile
from annotationlib import Format, get_annotations
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from pathlib import Path
from runpy import run_path

import pytest

import raftkv
import raftkv.client.client
from tests.support.copies import ROOT, copy_project
from tests.support.long_tests import long_test, slow_test
from tests.support.processes import free_port, run, wait_until
from tests.support.requirements import lower_bound

SECONDS = 1200.0  # beside other tests on two cores, compiling the wheel can take eight minutes
"""Environments are made, packages downloaded, and modules compiled."""

pytestmark = pytest.mark.timeout(SECONDS)

ORIGINS = "git", "wheel"


@pytest.fixture(scope="module")
def repository(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """A git repository with the project's files."""
    clone = copy_project(tmp_path_factory.mktemp("repository") / "a clone")
    identity = ["-c", "user.name=test", "-c", "user.email=test@localhost"]
    for words in (["init", "--quiet"], ["add", "."], [*identity, "commit", "--quiet", "--message", "all"]):
        assert run(["git", *words], clone, 60).status == 0
    assert run(["git", "remote", "add", "origin", "git@github.com:owner/kv.git"], clone, 60).status == 0
    return clone


@pytest.fixture(scope="module", params=["plain", pytest.param("compiled", marks=slow_test)])
def build(request: pytest.FixtureRequest) -> str:
    return request.param


@pytest.fixture(scope="module")
def distributions(build: str, repository: Path) -> tuple[Path, Path]:
    """The source distribution, and the wheel that is built from it."""
    directory = repository.parent / build
    if not any(directory.glob("*.whl")):  # pytest may return to this build after it has used the other one
        command = [sys.executable, "-m", "build", "--outdir", str(directory), str(repository)]
        settings = {"RAFTKV_COMPILE": "yes" if build == "compiled" else "no", "RAFTKV_OPTIMIZE": "0"}
        done = run(command, repository.parent, SECONDS, env=os.environ | settings)
        assert done.status == 0, done.stdout + done.stderr
    (source,), (wheel,) = directory.glob("*.tar.gz"), directory.glob("*.whl")
    return source, wheel


@pytest.fixture(scope="module")
def wheel(distributions: tuple[Path, Path]) -> Path:
    return distributions[1]


class Environment:
    """A virtual environment."""

    def __init__(self, directory: Path) -> None:
        self.programs = directory / "bin"
        run([sys.executable, "-m", "venv", "--without-pip", str(directory)], directory.parent, 120)
        (self.site_packages,) = directory.glob("lib/python*/site-packages")

    def install(self, *requirements: str) -> None:
        """Wheels that are built for this are plain Python."""
        words = ["--python", str(self.programs / "python"), "install", "--no-compile", *requirements]
        done = run(
            [sys.executable, "-m", "pip", "--disable-pip-version-check", *words],
            Path("/"),
            SECONDS,
            env={name: value for name, value in os.environ.items() if name != "RAFTKV_COMPILE"},
        )
        assert done.status == 0, done.stderr


@pytest.fixture(scope="module")
def environments(repository: Path, wheel: Path, tmp_path_factory: pytest.TempPathFactory) -> dict[str, Environment]:
    """Environments with only the package and its dependencies. The wheel's has the oldest protobuf that is allowed."""
    requirements = {
        "git": [f"git+{repository.as_uri()}"],
        "wheel": [str(wheel), f"protobuf=={lower_bound('protobuf')}"],
    }

    def made(origin: str) -> Environment:
        environment = Environment(directories[origin] / "venv")
        environment.install(*requirements[origin])
        return environment

    directories = {origin: tmp_path_factory.mktemp(origin) for origin in ORIGINS}
    with ThreadPoolExecutor() as at_once:  # it is mostly packages that are waited for
        return dict(zip(ORIGINS, at_once.map(made, ORIGINS), strict=True))


@pytest.fixture(scope="module", params=ORIGINS)
def environment(request: pytest.FixtureRequest, environments: dict[str, Environment]) -> Environment:
    return environments[request.param]


def files_that_docker_gets(tmp_path: Path) -> Path:
    for name in re.findall(r"^!(.*)$", (ROOT / ".dockerignore").read_text(), re.M):
        target = tmp_path / "src" / name
        target.parent.mkdir(parents=True, exist_ok=True)
        (shutil.copytree if (ROOT / name).is_dir() else shutil.copy)(ROOT / name, target)
    return tmp_path / "src"


@slow_test
def test_wheel_has_nothing_of_an_earlier_build(tmp_path: Path) -> None:
    source = files_that_docker_gets(tmp_path)
    for stale in source / "build/lib/raftkv", source / "build/package/lib/raftkv":
        stale.mkdir(parents=True)
        for name in "removed.py", "version.py":
            (stale / name).write_text("# of another release\n")
            os.utime(stale / name, (2**32, 2**32))  # setuptools copies only files that are newer
    done = run([sys.executable, "-m", "pip", "wheel", "--no-deps", str(source)], tmp_path, SECONDS)
    assert done.status == 0, done.stderr
    [built] = tmp_path.glob("*.whl")
    with zipfile.ZipFile(built) as files:
        assert "raftkv/removed.py" not in files.namelist()
        assert files.read("raftkv/version.py") == (ROOT / "raftkv/version.py").read_bytes()


@slow_test
def test_installation_is_plain_python_even_with_a_compiler(tmp_path: Path) -> None:
    environment = Environment(tmp_path / "venv")
    environment.install("--no-deps", str(files_that_docker_gets(tmp_path)))
    assert (environment.programs / "raftkv-node").exists()
    assert [*environment.site_packages.rglob("*.so")] == []


@slow_test
def test_build_of_the_compiled_wheel_fails_without_a_compiler(tmp_path: Path) -> None:
    script = files_that_docker_gets(tmp_path) / "scripts/build_wheel.sh"
    env = {**os.environ, "CC": "no-such-compiler", "PYTHON": sys.executable}
    done = run([str(script), "wheels"], tmp_path, SECONDS, env=env)
    assert done.status == 1
    assert "RAFTKV_COMPILE=yes needs a C compiler (no-such-compiler)" in done.stderr
    assert [*tmp_path.glob("wheels/*")] == []


@contextmanager
def running_node(environment: Environment, directory: Path) -> Iterator[str]:
    """A one-node cluster, started with the installed command; its address."""
    address = f"127.0.0.1:{free_port()}"
    with (
        (directory / "out").open("w") as out,
        subprocess.Popen(
            [environment.programs / "raftkv-node", "1", address], cwd=directory, stdout=out, stderr=out
        ) as node,
    ):
        try:
            ready = f"node 1 ready on {address}\n"
            wait_until(
                lambda: ready in (directory / "out").read_text() or node.poll() is not None, "the node is ready", 30
            )
            assert node.poll() is None, (directory / "out").read_text()
            yield address
        finally:
            node.terminate()
            assert node.wait(30) == 0, (directory / "out").read_text()


def test_the_wheel_holds_one_importable_name_and_its_types(wheel: Path) -> None:
    names = zipfile.ZipFile(wheel).namelist()
    assert {name.split("/")[0] for name in names} == {"raftkv", wheel.name.rsplit("-", 3)[0] + ".dist-info"}
    assert "raftkv/py.typed" in names
    assert {path.name for path in ROOT.glob("raftkv/wire/*.py*")} <= {Path(n).name for n in names if "/wire/" in n}


def test_the_wheel_holds_every_module_and_the_pages_for_browsers(wheel: Path) -> None:
    names = set(zipfile.ZipFile(wheel).namelist())
    pages = [*ROOT.glob("raftkv/server/web/page/*"), *ROOT.glob("raftkv/tools/playground/page/*")]
    pages += ROOT.glob("raftkv/lab/**/*.txt")
    assert {str(path.relative_to(ROOT)) for path in [*ROOT.glob("raftkv/**/*.py"), *pages]} <= names


def test_the_wheel_holds_the_templates_of_setup(wheel: Path) -> None:
    with zipfile.ZipFile(wheel) as files:
        for name in "deploy/compose.yaml", "deploy/raftkv.service", "deploy/raftkv-backup.timer":
            assert files.read(f"raftkv/tools/deploy/{name}") == (ROOT / name).read_bytes()


def test_source_distribution_has_no_part_of_the_tests(distributions: tuple[Path, Path]) -> None:
    with tarfile.open(distributions[0]) as archive:
        names = [name.partition("/")[2] for name in archive.getnames()]
    assert "raftkv/client/client.py" in names
    assert [name for name in names if name.startswith("tests")] == []


def test_a_program_beside_a_clone_named_raftkv_imports_the_package(tmp_path: Path) -> None:
    """A user's first program is likely to lie there. The clone's directory is no package, but has modules in it."""
    (tmp_path / "raftkv").mkdir()
    (tmp_path / "raftkv" / "storage.py").write_text("")
    program = "from raftkv import Client; import raftkv.core.storage; print(raftkv.core.storage.__file__)"
    done = run([sys.executable, "-c", program], tmp_path, SECONDS)
    assert (done.status, done.stdout.strip()) == (0, str(ROOT / "raftkv/core/storage/__init__.py")), done.stderr


def test_installing_puts_one_name_into_site_packages(environment: Environment) -> None:
    (metadata,) = environment.site_packages.glob("raftkv-*.dist-info")
    installed = [line.split(",")[0] for line in (metadata / "RECORD").read_text().splitlines()]
    programs = {path for path in installed if path.startswith("../../../bin/")}
    assert {Path(path).name for path in programs} == {"raftkv", "raftkv-node", "raftkv-etcd"}
    assert {path.split("/")[0] for path in installed if path not in programs} == {"raftkv", metadata.name}


def test_version_says_whether_the_package_is_compiled(
    build: str, environments: dict[str, Environment], tmp_path: Path
) -> None:
    said = {
        origin: run([str(each.programs / "raftkv"), "--version"], tmp_path).stdout
        for origin, each in environments.items()
    }
    suffix = " (compiled)" if build == "compiled" else ""
    assert said == {"git": f"{raftkv.__version__}\n", "wheel": f"{raftkv.__version__}{suffix}\n"}


def test_mypyc_translates_the_modules_to_c(tmp_path: Path) -> None:
    """A change of the source may break this step of a compiled build. The C compiler takes minutes, so it is faked."""
    compiler = tmp_path / "cc"
    compiler.write_text('#!/bin/sh\nuntil [ "$1" = -o ]; do shift || exit; done\ntouch "$2"\n')
    compiler.chmod(0o755)
    command = [sys.executable, "-m", "pip", "wheel", "--no-deps", str(files_that_docker_gets(tmp_path))]
    done = run(command, tmp_path, SECONDS, env=os.environ | {"RAFTKV_COMPILE": "yes", "CC": str(compiler)})
    assert done.status == 0, done.stdout + done.stderr
    [built] = tmp_path.glob("*.whl")
    with zipfile.ZipFile(built) as files:
        assert any(re.fullmatch(r"raftkv/core/raft/core\..*\.so", name) for name in files.namelist())


@long_test
@pytest.mark.parametrize("build", ["compiled"], indirect=True)
def test_compiled_modules_pass_the_tests(wheel: Path, tmp_path: Path) -> None:
    """A selection: scripts/test_compiled.sh runs more."""
    copy = copy_project(tmp_path / "copy")
    shutil.rmtree(copy / "raftkv")
    with zipfile.ZipFile(wheel) as files:
        files.extractall(copy)

    def run_tests(*paths: str) -> None:
        command = [sys.executable, "-m", "pytest", "-q", "-p", "no:cacheprovider", *paths]
        # Without PYTHONPATH, forked nodes would import the plain package of this environment.
        done = run(command, copy, SECONDS, env={**os.environ, "RAFTKV_LONG_TESTS": "0", "PYTHONPATH": str(copy)})
        failed = re.findall(r"^(?:FAILED|ERROR) .*\n", done.stdout, re.M)  # first, for pytest's summary
        assert done.status == 0, "".join([*failed, done.stdout, done.stderr])

    services = ("tests/modules/server/api/etcd", "tests/modules/server/api/http")
    run_tests(
        "tests/modules/server/peers",
        "tests/modules/core/replica",
        "tests/modules/server/node",
        *services,
        "tests/modules/tools/playground/test_program.py",
    )
    # The simulator replaces the clocks and threads of the node, so it needs its plain form.
    for library in (copy / "raftkv").rglob("*.so"):
        if re.search(rb"_node__mypyc", library.read_bytes()):
            library.unlink()
    run_tests("tests/simulation/test_simulation.py")


def test_an_installed_package_serves_and_its_client_reads_what_it_wrote(
    environment: Environment, tmp_path: Path
) -> None:
    with running_node(environment, tmp_path) as address:
        done = run(
            [str(environment.programs / "raftkv"), address, "-c", "SET k it's fine", "-c", "GET k"], tmp_path, 60
        )
        assert (done.stdout, done.stderr, done.status) == ("OK\nit's fine\n", "", 0)


@pytest.mark.parametrize("form", ["systemd", "compose", "kubernetes"])
def test_an_installed_package_sets_up_a_cluster(environment: Environment, form: str, tmp_path: Path) -> None:
    done = run(
        [str(environment.programs / "raftkv"), "setup", "c", "kv-0", "kv-1", "kv-2", "--for", form], tmp_path, 60
    )
    assert (done.stderr, done.status) == ("", 0)


def test_the_installed_library_warns_of_nothing(environment: Environment, tmp_path: Path) -> None:
    program = (
        "import sys, raftkv\n"
        "with raftkv.Client(sys.argv[1:]) as c:\n"
        "    c.set('k', b'v')\n"
        "    assert c.get('k') == b'v'\n"
        "print(raftkv.__version__)\n"
    )
    with running_node(environment, tmp_path) as address:
        done = run([str(environment.programs / "python"), "-W", "error", "-c", program, address], tmp_path, 60)
    assert (done.stderr, done.status) == ("", 0)
    assert done.stdout.strip() == re.findall(r'__version__ = "(.*)"', (ROOT / "raftkv/version.py").read_text())[0]


@long_test
def test_type_checker_of_a_user_sees_the_types(environment: Environment, tmp_path: Path) -> None:
    program = "from raftkv import Client\nclient = Client(['h:1'])\nreveal_type(client.get('k'))\nclient.get(5)\n"
    program += "with client.queue('q').take(), client.queue_group(['q']).take():\n"
    program += "    reveal_type(client.queue('q').take(timeout=1))\n"
    program += "reveal_type(client.queue_group(prefix='q/', codec='text').take())\n"
    (tmp_path / "program.py").write_text(program)
    python = str(environment.programs / "python")
    words = [sys.executable, "-m", "mypy", "--strict", "--python-executable", python, "program.py"]
    done = run(words, tmp_path, SECONDS)
    assert 'Revealed type is "bytes | None"' in done.stdout, done.stdout
    assert 'program.py:4: error: No overload variant of "get"' in done.stdout
    assert 'Job[Any] | None"' in done.stdout
    assert 'Job[str]"' in done.stdout
    assert "Found 1 error" in done.stdout


@long_test
def test_pytest_finds_the_installed_plugin(environment: Environment, tmp_path: Path) -> None:
    environment.install("pytest")
    test = "def test_it(raft_cluster):\n    raft_cluster.client().set('k', 'v')\n"
    (tmp_path / "test_it.py").write_text(test)
    done = run([str(environment.programs / "python"), "-m", "pytest", "-q"], tmp_path, 60)
    assert "1 passed" in done.stdout, done.stdout


def test_the_parts_without_grpc_can_be_imported_without_it(wheel: Path, tmp_path: Path) -> None:
    """The algorithm, the state machine and the client's names: nothing is loaded before it is needed."""
    program = "import sys, raftkv, raftkv.core.raft.core, raftkv.core.state.machine; sys.exit('grpc' in sys.modules)"
    done = run([sys.executable, "-S", "-c", program], tmp_path, 60, env={"PYTHONPATH": str(wheel)})
    assert (done.stderr, done.status) == ("", 0)


def test_the_package_has_the_names_of_the_contract_and_no_others() -> None:
    assert raftkv.Client is raftkv.client.client.Client
    assert issubclass(raftkv.NotApplied, raftkv.Error)
    assert issubclass(raftkv.OutcomeUnknown, raftkv.Error)
    assert set(dir(raftkv)) == set(raftkv.__all__)
    with pytest.raises(AttributeError, match="has no attribute 'Server'"):
        _ = raftkv.Server
    assert all(getattr(raftkv, name) for name in raftkv.__all__)


@pytest.mark.parametrize("client", [raftkv.Client, raftkv.AsyncClient])
def test_all_types_that_the_client_returns_can_be_imported_for_annotations(client: type) -> None:
    methods = [method for name, method in inspect.getmembers(client, inspect.isfunction) if name[0] != "_"]
    annotations = [get_annotations(each, format=Format.STRING)["return"] for each in methods]
    returned = {*re.findall("[A-Z][A-Za-z]+", " ".join(annotations))}
    assert {"Outcome", "BackupInfo", "ClusterMember"} <= returned
    assert returned - {"None", "Future", "Any", "Iterator", "AsyncIterator"} <= set(raftkv.__all__)


@pytest.mark.parametrize("origin", ["https://user:secret@github.com/owner/kv", "git@github.com:owner/kv.git", ""])
def test_description_has_no_relative_link(tmp_path: Path, origin: str) -> None:
    describe = run_path(str(ROOT / "scripts/package/description.py"))["describe"]
    shutil.copy(ROOT / "README.md", tmp_path)
    commit = ["-c", "user.name=test", "-c", "user.email=test@localhost", "commit", "--allow-empty", "--message", "all"]
    for words in (["init"], commit, ["remote", "add", "origin", origin]) if origin else ():
        assert run(["git", *words], tmp_path, 60).status == 0
    text = describe(tmp_path)
    links = re.findall(r"\]\((.*?)\)", text)
    assert [link for link in links if not link.startswith("https://") or "secret" in link] == []
    own = re.findall(r"\(https://(?:github.com/owner/kv/blob|raw.githubusercontent.com/owner/kv)/\w{40}/([^#)]*)", text)
    assert all((ROOT / path).exists() for path in own)
    assert ({"docs/images/playground.png", "LICENSE"} <= {*own}) == bool(origin)


def test_wheel_has_the_description_of_its_source_distribution(wheel: Path) -> None:
    with zipfile.ZipFile(wheel) as files:
        [metadata] = [files.read(name).decode() for name in files.namelist() if name.endswith("/METADATA")]
    assert "Description-Content-Type: text/markdown" in metadata
    assert "](https://raw.githubusercontent.com/owner/kv/" in metadata
