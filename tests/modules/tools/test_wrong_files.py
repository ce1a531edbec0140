"""A wrong, large file is refused in one line, within a small machine's memory."""

import os
import subprocess
import sys

import pytest

from raftkv.tools.console.program import Failed
from raftkv.tools.deploy.folder import read_description
from tests.support.long_tests import slow_test
from tests.support.processes import ROOT

NODE = [str(ROOT / "raft_node.py"), "1", "127.0.0.1:1", "--check"]
ETCD = ["-c", "import sys; from raftkv.tools.etcd.main import main; sys.exit(main())"]
CLIENT = ["-m", "raftkv"]
COMMANDS = {
    "config": [*NODE, "--config", "wrong"],
    "etcd's config": [*ETCD, "--config-file", "wrong"],
    "IMPORT": [*CLIENT, "127.0.0.1:1", "IMPORT", "wrong"],
    "commands": [*CLIENT, "127.0.0.1:1"],
    "profile": [*CLIENT, "--profile", "profile", "GET", "a"],
    "certificate": [*CLIENT, "127.0.0.1:1", "--ca", "wrong", "GET", "a"],
    "CA": [*CLIENT, "cert", "user", "app", "--dir", "certificates"],
    "cluster.json": [*CLIENT, "setup", "cluster"],
    "solution": [*CLIENT, "lab", "check", "wrong"],
    "first solution": [*CLIENT, "lab", "new", "more.py", "--from", "wrong"],
    "story": [*CLIENT, "lab", "check", "empty.py", "--replay", "wrong"],
}
CONTENTS = {
    "image": lambda file: file.truncate(1 << 30),
    "small image": lambda file: file.truncate(50 << 20),
    "JSON": lambda file: file.write(b'{"rows":[' + b"[]," * 15_000_000 + b"[]]}"),
    "brackets": lambda file: file.write(b"[" * 250_000),
    "signs": lambda file: file.write(b"-" * 250_000 + b"1"),
}


@pytest.fixture(scope="module", params=CONTENTS)
def folder(request, tmp_path_factory):
    folder = tmp_path_factory.mktemp("wrong")
    with (folder / "wrong").open("wb") as file:
        CONTENTS[request.param](file)
    for name in "profile/addresses", "cluster/admin/cluster.json", "certificates/ca.pem", "certificates/ca.key":
        (folder / name).parent.mkdir(parents=True, exist_ok=True)
        os.link(folder / "wrong", folder / name)
    (folder / "empty.py").touch()
    return folder


@slow_test
@pytest.mark.skipif(sys.platform != "linux", reason="needs Linux's limit on a process's memory")
@pytest.mark.parametrize("command", COMMANDS)
def test_wrong_file_is_refused_in_one_line(folder, command):
    limited = ["sh", "-c", 'ulimit -d 400000 && exec "$@"', "sh", sys.executable, *COMMANDS[command]]
    with (folder / "wrong").open("rb") as file:
        done = subprocess.run(limited, cwd=folder, stdin=file, capture_output=True, timeout=60, check=False)
    output = done.stdout + done.stderr
    assert done.returncode in (1, 2)
    assert b"MemoryError" not in output
    assert output.count(b"\n") == 1
    assert len(output) < 1000


def test_syntax_error_in_the_description_is_named_with_its_line(tmp_path):
    (tmp_path / "cluster.json").write_text('{\n  "format": 1,,\n  "members": []\n}\n')
    with pytest.raises(Failed, match="line 2, column 15: it is not valid JSON"):
        read_description(tmp_path)
