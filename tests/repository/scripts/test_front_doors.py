"""The front doors in a clone that has only grpcio and protobuf."""

import os
import sys
from contextlib import closing
from http.client import HTTPConnection

import pytest

from raftkv import Client, NotApplied
from raftkv.tools.console.startup import missing_package
from raftkv.tools.local.certificates import make_certificate, tls_settings
from tests.repository.scripts.conftest import assert_one_line
from tests.support.long_tests import merge_test, slow_test
from tests.support.processes import ROOT, Cluster, free_addresses, run, unexpected_in
from tests.support.terminal import CTRL_D, ENTER, Terminal

DOORS = ["raft_node.py", "client.py", "storage.py"]
ABSENT = ["bcrypt", "cronsim", "cryptography", "fastcrc", "h11", "prompt_toolkit", "rich", "yaml"]
FIX = "to install all packages, run "


def customized(directory, code):
    (directory / "sitecustomize.py").write_text(f"import sys\n{code}\n")
    return {**os.environ, "PYTHONPATH": f"{directory}:{ROOT}"}


@pytest.fixture(scope="module")
def bare(tmp_path_factory):
    return customized(tmp_path_factory.mktemp("bare"), f"sys.modules.update(dict.fromkeys({ABSENT}))")


@pytest.fixture(scope="module")
def node(bare, tmp_path_factory):
    with Cluster(tmp_path_factory.mktemp("node"), 1) as cluster:
        cluster.environment |= bare
        cluster.start()
        yield cluster.leader()
        assert not unexpected_in(cluster.nodes[0].log)


def python(env, *words, **more):
    return run([sys.executable, *map(str, words)], ROOT, env=env, **more)


@merge_test
def test_node_serves_and_writes_a_log_that_a_full_installation_reads(node, bare):
    done = python(bare, "client.py", node.address, stdin="SET colour blue\nGET colour\n")
    assert (done.status, done.stdout, done.stderr) == (0, "OK\nblue\n", "")
    for env in bare, None:
        done = python(env, "storage.py", node.data_dir)
        assert (done.status, "SET colour blue" in done.stdout, done.stderr) == (0, True, "")


@merge_test
def test_one_line_names_what_is_missing_and_doctor_repeats_it(node, bare):
    report = python(bare, "client.py", node.address, "DOCTOR", "--json").stdout
    [line] = [line for line in node.log.splitlines() if FIX in line]
    effects = "checksums are slow (no fastcrc), HTTP is off (no h11), passwords are refused (no bcrypt)"
    assert effects in line
    assert all(text in report for text in ("missing_packages", effects, " -e "))


@merge_test
def test_http_request_is_told_why_it_is_not_served(node):
    with closing(HTTPConnection(node.address, timeout=60)) as connection:
        connection.request("GET", "/metrics")
        with connection.getresponse() as response:
            assert (response.status, b"without the package h11" in response.read()) == (501, True)


@slow_test
def test_table_is_the_same_without_rich(node, bare):
    plain, usual = (python(env, "client.py", node.address, "MEMBER", "LIST").stdout for env in (bare, None))
    assert plain == usual
    assert node.address in plain


@merge_test
def test_plain_prompt_runs_commands(node, bare, tmp_path):
    command = [sys.executable, str(ROOT / "client.py"), node.address]
    with Terminal(command, {"PYTHONPATH": bare["PYTHONPATH"]}, str(tmp_path)) as terminal:
        assert FIX in terminal.expect("raftkv>")
        terminal.type("SET word grün" + ENTER)
        assert "OK" in terminal.expect("raftkv>")
        terminal.type("GET word" + ENTER)
        assert "grün" in terminal.expect("raftkv>")
        terminal.type(CTRL_D)
        assert terminal.wait() == 0


@merge_test
def test_no_password_can_be_set_without_bcrypt(node):
    with Client(node.address) as client, pytest.raises(NotApplied, match="without the package bcrypt"):
        client.users.add("ann", "secret")


@slow_test
def test_rights_hold_without_bcrypt(bare, tmp_path):
    with Cluster(tmp_path, 1, {"BCRYPT_COST": 4}) as cluster:
        cluster.start()
        with Client(cluster.addresses) as client:
            client.set("k", "v")
            client.users.add("root", "secret")
            client.users.grant("root", "root")
            client.users.enable()
        cluster.stop()
        cluster.environment |= bare
        cluster.start()
        with Client(cluster.addresses) as client, pytest.raises(NotApplied, match="user"):
            client.get("k")
        for password in "secret", "wrong":
            root = Client(cluster.addresses, user="root", password=password)
            with root, pytest.raises(NotApplied, match="without the package bcrypt"):
                root.get("k")


@pytest.mark.parametrize(
    ("module", "package"),
    [("google", "protobuf"), ("google.protobuf", "protobuf"), ("grpc", "grpcio"), ("yaml", "PyYAML")],
)
def test_missing_package_has_the_name_that_pip_knows(module, package):
    assert missing_package(ModuleNotFoundError(name=module)).startswith(f"the package {package} is not installed")


@slow_test
@pytest.mark.parametrize("sign", ["check", "monitoring", "tls"])
def test_node_for_production_refuses_to_fall_back(sign, bare, tmp_path):
    address, other = free_addresses(2)
    settings = {"monitoring": {"MONITORING_LISTEN": other}, "tls": tls_settings(make_certificate(tmp_path))}
    env = bare | {f"RAFTKV_{name}": value for name, value in settings.get(sign, {}).items()}
    words = ["raft_node.py", 1, address, "--data-dir", tmp_path / "data", *["--check"] * (sign == "check")]
    assert_one_line(python(env, *words), 1, "the package fastcrc is not installed")
    assert not (tmp_path / "data").exists()


@slow_test
@pytest.mark.parametrize(("name", "module"), [("raftkv-node", "tools.daemon.main"), ("raftkv-etcd", "tools.etcd.main")])
def test_installed_node_refuses_to_fall_back(name, module, bare, tmp_path):
    (tmp_path / name).write_text(f"from raftkv.{module} import main\n")
    assert_one_line(python(bare, tmp_path / name), 1, f"{name}: the package ")


@slow_test
def test_embedded_node_falls_back_only_through_its_front_door(bare, tmp_path):
    address, other = free_addresses(2)

    def embed(module, **settings):
        node = f"{module}.RaftNode(1, {address!r}, {str(tmp_path)!r}, {settings})"
        return python(bare, "-c", f"import {module}\nwith {node} as node: print(node.client().incr('n'))")

    done = embed("raft_node")
    assert (done.stdout, done.stderr.count(FIX)) == ("1\n", 1)
    assert "ModuleNotFoundError" in embed("raftkv").stderr
    assert "ModuleNotFoundError" in embed("raft_node", MONITORING_LISTEN=other).stderr


@slow_test
def test_pytest_names_the_command_that_installs_the_missing_packages(bare):
    done = python(bare, "-m", "pytest", "--collect-only", "tests/modules/core/raft")
    [line] = (done.stdout + done.stderr).splitlines()
    assert done.status == 1
    assert "fastcrc" in line
    assert line.endswith("[test]'")
