"""The manual's examples run, and it names everything that the source offers."""

import ast
import dataclasses
import doctest
import inspect
import os
import re
import shutil
import sys
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest

import raftkv
from raftkv import AsyncClient, Client
from raftkv.client.users import Users
from raftkv.server.config import NodeConfig, load_config
from raftkv.server.config.fields import expected as expected_words
from tests.support.long_tests import long_test, quick_test, slow_test
from tests.support.processes import ROOT, Cluster, free_addresses, run, wait_until
from tests.support.settings import STEADY

PAGES = sorted((ROOT / "docs").rglob("*.md"))
PAGES_WITH_EXAMPLES = [path for path in PAGES if "\n>>> " in path.read_text("utf-8")]
USERS = ("client.users", "root.users")
"""What the examples call the users of a cluster."""


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    with Cluster(tmp_path_factory.mktemp("docs"), 3, STEADY, is_forked=True) as cluster:
        cluster.start()
        cluster.leader()
        yield cluster


def code_blocks(path: Path, language: str, cluster: Cluster) -> list[str]:
    """The page's blocks in that language, with the addresses of a cluster that runs."""
    text = path.read_text(encoding="utf-8")
    for port, address in zip(
        (50051, 50052, 50053, 50054, 50061), [*cluster.addresses, *free_addresses(2)], strict=True
    ):
        text = text.replace(f"127.0.0.1:{port}", address)
    return re.findall(rf"^```{language}\n(.*?)^```$", text, re.MULTILINE | re.DOTALL)


def test_readme_example_prints_what_it_says(cluster, capsys):
    [example] = code_blocks(ROOT / "README.md", "python", cluster)
    exec(compile(example, "README.md", "exec"), {})
    promised = re.findall(r"print\(.*\) +# (.*)", example)
    assert capsys.readouterr().out.splitlines() == promised == ["b'8'"]


def test_home_page_example_prints_what_it_says(cluster, capsys):
    [example] = code_blocks(ROOT / "docs/README.md", "python", cluster)
    exec(compile(example, "docs/README.md", "exec"), {})
    assert capsys.readouterr().out.splitlines() == re.findall(r"print\(.*\) +# (.*)", example)


def test_embedded_node_prints_what_its_page_says(cluster, tmp_path):
    [example] = code_blocks(ROOT / "docs/programming/embedded-node.md", "python", cluster)
    done = run([sys.executable, "-W", "error", "-c", example], tmp_path, 60)
    assert (done.stdout, done.stderr) == ("b'blue'\n", "")


@long_test  # needs grpcio-tools
def test_stubs_that_protoc_generates_work_against_a_node(cluster, tmp_path):
    page = ROOT / "docs/learning/getting-started.md"
    [command] = re.findall(r"^python (-m grpc_tools.*)$", page.read_text(encoding="utf-8"), re.MULTILINE)
    shutil.copy(ROOT / "raft.proto", tmp_path)
    assert run([sys.executable, *command.split()], tmp_path, 60).status == 0
    [example] = code_blocks(page, "python", cluster)
    done = run([sys.executable, "-c", example], tmp_path, 60)
    assert (done.stdout, done.stderr) == ("True blue\n", "")


@pytest.mark.parametrize("path", PAGES_WITH_EXAMPLES, ids=lambda path: path.name)
def test_python_examples_give_what_they_show(path, cluster, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    with Client(cluster.addresses) as client:
        client.delete_prefix(all=True)
        # A follower that lags may still have the users of an earlier page, and would refuse a watch.
        wait_until(lambda: len({each.applied_index for each in client.status()}) == 1, "all members have applied it")
    examples = doctest.DocTestParser().get_doctest(
        "\n".join(code_blocks(path, "python", cluster)), {}, path.name, str(path), 0
    )
    assert examples.examples
    report: list[str] = []
    failed, _ = doctest.DocTestRunner(verbose=False).run(examples, out=report.append)
    assert not failed, "".join(report)


@slow_test
@pytest.mark.skipif(sys.platform != "linux" or os.geteuid() != 0, reason="the page's commands are for root on Linux")
def test_profiler_shows_the_code_of_a_busy_node_and_of_a_stopped_one(tmp_path):
    page = (ROOT / "docs/operating/troubleshooting.md").read_text("utf-8")
    attach, dump = re.findall(r"^\$ (.* profiling.sampling .*)$", page, re.MULTILINE)

    def output_of(command):
        done = run(["sh", "-c", f"pid={node.pid}; {command}"], tmp_path, 60)
        assert done.status == 0, done.stderr
        return done.stdout

    with Cluster(tmp_path, 1, STEADY) as cluster, ThreadPoolExecutor() as pool:
        cluster.start()
        node = cluster.leader()
        client = cluster.client()
        table = pool.submit(output_of, attach)
        while not table.done():
            client.incr("counter")
        assert re.search(r"^ +\d+/\d+ .*\.py:\d+", table.result(), re.MULTILINE)
        node.pause()
        stacks = output_of(dump)
        node.resume()
    assert "in Loop._run" in stacks
    assert "in Futex.wait" in stacks


def calls_in_examples(path: Path) -> set[str]:
    """`client.get` if an example calls it, and so on."""
    examples = doctest.DocTestParser().get_examples(path.read_text(encoding="utf-8"))
    code = ast.parse("".join(example.source for example in examples))
    return {ast.unparse(node.func) for node in ast.walk(code) if isinstance(node, ast.Call)}


@pytest.mark.parametrize(("kind", "names"), [(Client, ["client"]), (AsyncClient, ["client"]), (Users, USERS)])
def test_every_public_method_has_an_example(kind, names):
    methods = [name for name, _ in inspect.getmembers(kind, inspect.isfunction) if not name.startswith("_")]
    assert len(methods) > 10
    calls = set().union(*map(calls_in_examples, PAGES_WITH_EXAMPLES))
    assert [method for method in methods if calls.isdisjoint(f"{name}.{method}" for name in names)] == []


def test_reference_has_every_public_name_or_its_blocking_twin():
    reference = "".join(path.read_text(encoding="utf-8") for path in ROOT.glob("docs/programming/reference*.md"))
    documented = re.findall(r"::: raftkv\.(\w+)", reference)
    assert {name.removeprefix("Async") for name in raftkv.__all__} - set(documented) == {"__version__"}


def test_reference_is_current(tmp_path):
    done = run([sys.executable, str(ROOT / "scripts/generate_reference.py"), "--check"], tmp_path, 60)
    assert done.status == 0, done.stderr


# ---- Commands --------------------------------------------------------------------------------------------------------


def unsafe_commands(text: str) -> list[str]:
    """The commands with a comment or an unquoted pattern. An interactive zsh and cmd.exe pass a comment on as
    arguments, and zsh refuses a pattern that matches no file. A `*` in a path is meant to match files."""
    commands = []
    for language, block in re.findall(r"^ *```(sh|bash|powershell|console)\n(.*?)^ *```", text, re.M | re.S):
        commands += re.findall(r"^ *\$ (.*)", block, re.MULTILINE) if language == "console" else block.splitlines()
    harmless = re.compile(r"""'[^']*'|"[^"!]*"|\$\?|/[\w.-]*\*""")
    return [command for command in commands if re.search(r"[#*?\[^]|![^\s=]| =\S", harmless.sub("_", command))]


@quick_test
def test_commands_can_be_pasted_into_zsh():
    pages = [*PAGES, *ROOT.glob("*.md"), ROOT / "scripts/README.md"]
    assert [(path.name, command) for path in pages for command in unsafe_commands(path.read_text("utf-8"))] == []


@quick_test
@pytest.mark.parametrize("command", ["raftkv serve  # one node", "pip install .[docs]", "curl a?b", 'echo "a!b"'])
def test_command_that_zsh_misreads_is_noticed(command):
    assert unsafe_commands(f"```sh\n{command}\n```\n```console\n$ {command}\n# output\n```") == [command, command]


# ---- Settings --------------------------------------------------------------------------------------------------------


def in_words(value: float, unit: str) -> str:
    """An end of a setting's range, as config.ini writes it."""
    if unit == "bytes":
        factor, name = next(
            (factor, name)
            for factor, name in [(2**30, "GiB"), (2**20, "MiB"), (2**10, "KiB"), (1, "bytes")]
            if value % factor == 0 and (value or factor == 1)
        )
        return "1 byte" if value == 1 else f"{value // factor} {name}"
    return f"{value:.15g}" + (" s" if unit == "seconds" else "")


@pytest.mark.parametrize("field", dataclasses.fields(NodeConfig), ids=lambda field: field.name)
def test_config_ini_gives_the_range_of_each_key(field):
    """tests/modules/server/config/test_node_config.py checks its defaults."""
    text = (ROOT / "config.ini").read_text(encoding="utf-8")
    [comment] = re.findall(rf"((?:^# .*\n)+)(?:# )?{field.name.upper()} =(?: \S.*)?$", text, re.MULTILINE)
    words, kind = " ".join(comment.replace("# ", "").split()), field.metadata["kind"]
    if kind == "number":
        low, high = (in_words(field.metadata[end], field.metadata["unit"]) for end in ("low", "high"))
        assert words.endswith(f"Range: {low} to {high}.")
    elif kind in ("switch", "choice"):
        assert expected_words(field) in words


def test_page_of_settings_is_current_and_has_every_key(tmp_path):
    done = run([sys.executable, str(ROOT / "scripts/generate_settings.py"), "--check"], tmp_path, 60)
    assert done.status == 0, done.stderr
    listed = re.findall(r"(?m)^\| `(\w+)` \|", (ROOT / "docs/operating/settings.md").read_text(encoding="utf-8"))
    assert sorted(listed) == sorted(field.name.upper() for field in dataclasses.fields(NodeConfig))


def test_example_of_a_settings_file_can_be_read(tmp_path):
    examples = re.findall(
        r"```ini\n(.*?)```", (ROOT / "docs/operating/settings.md").read_text(encoding="utf-8"), re.DOTALL
    )
    file = tmp_path / "config.ini"
    assert examples
    for example in examples:
        file.write_text(example)
        assert load_config(file) != NodeConfig()


# ---- Messages --------------------------------------------------------------------------------------------------------


def messages(text: str) -> list[str]:
    """The messages that the first column of each table headed `message` quotes."""
    tables = re.findall(r"^\| message \|.*\n\|.*\n((?:\|.*\n)+)", text, re.MULTILINE)
    return [quoted for row in "".join(tables).splitlines() for quoted in re.findall("`([^`]+)`", row.split("|")[1])]


def strings_of_the_source() -> str:
    modules = [ast.parse(path.read_text(encoding="utf-8")) for path in (ROOT / "raftkv").rglob("*.py")]
    nodes = (node for module in modules for node in ast.walk(module))
    return "\n".join(node.value for node in nodes if isinstance(node, ast.Constant) and isinstance(node.value, str))


@slow_test
def test_messages_that_the_manual_explains_exist():
    source = strings_of_the_source()
    quoted = messages(
        "".join((ROOT / f"docs/operating/{page}.md").read_text("utf-8") for page in ("troubleshooting", "members"))
    )
    assert len(quoted) > 20
    # An id, or what is left out, may be anything.
    assert [m for m in quoted if not all(part in source for part in re.split(r" ?\d+|\.\.\.", m))] == []


# ---- Links -----------------------------------------------------------------------------------------------------------


def anchors(path: Path) -> set[str]:
    """The anchors that GitHub gives to a page's headings, and those that the page sets itself."""
    text = path.read_text(encoding="utf-8")
    headings = re.findall(r"^#+ (.*)$", text, re.MULTILINE)
    slugs = {re.sub(r"[^\w\- ]", "", heading.lower()).replace(" ", "-") for heading in headings}
    return slugs.union(re.findall(r'<a id="(.*?)">', text))


def test_every_method_of_the_client_has_an_anchor():
    methods = {f"raftkv.Client.{name}" for name, _ in inspect.getmembers(Client, inspect.isfunction) if name[0] != "_"}
    assert methods - anchors(ROOT / "docs/programming/reference.md") == set()


@pytest.mark.parametrize("path", sorted([*ROOT.glob("*.md"), *PAGES]), ids=lambda path: path.name)
def test_links_lead_to_headings_that_exist(path):
    links = re.findall(r"\]\(([\w./-]*)#([\w.-]+)\)", path.read_text(encoding="utf-8"))
    missing = [
        f"{page}#{anchor}" for page, anchor in links if anchor not in anchors(path.parent / page if page else path)
    ]
    assert missing == []


def exists(link: str) -> bool:
    page, _, anchor = link.partition("#")
    path = ROOT / "docs" / page
    return path.exists() and (not anchor or anchor in anchors(path))


def test_redirects_lead_from_places_that_are_gone_to_places_that_exist():
    redirects = re.findall(r"^(\w\S*) (\S+)$", (ROOT / "docs/redirects.txt").read_text("utf-8"), re.MULTILINE)
    assert redirects
    assert [old for old, new in redirects if exists(old) or not exists(new)] == []


NAMED_BY_RELEASES = {
    "A member differs from the majority",
    "Certificates",
    "Loss of a majority",
    "Make backups regularly",
    "Replace a member",
    "Two clusters",
    "Users and roles",
}
"""Messages and alerts of released versions send their readers to these headings."""


def test_headings_that_messages_and_alerts_name_exist():
    sources = [*(ROOT / "raftkv").rglob("*.py"), *(ROOT / "deploy").rglob("*.y*ml")]
    named = re.findall(r'"([A-Z][\w ,-]+)" in the manual', "".join(path.read_text("utf-8") for path in sources))
    headings = re.findall(r"^#+ ([^:\n]*)", "".join(path.read_text("utf-8") for path in PAGES), re.MULTILINE)
    assert NAMED_BY_RELEASES.union(named) - set(headings) == set()


@pytest.mark.parametrize("page", ["backup", "deployment", "limits", "monitoring", "sizing", "tls"])
def test_pages_that_released_settings_and_units_name_exist(page):
    assert exists(f"operating/{page}.md")


def test_index_names_every_page():
    text = (ROOT / "docs/README.md").read_text(encoding="utf-8")
    assert [page.name for page in PAGES if f"({page.parent.name}/{page.name})" not in text] == ["README.md"]
