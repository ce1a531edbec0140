"""The commands that messages suggest on Windows, and the errors for arguments that only other systems accept."""

from unittest.mock import Mock

import pytest

from raftkv import Client
from raftkv.common.system import shell
from raftkv.common.system.paths import parse_path
from raftkv.contrib.eviction import warn_of_eviction
from raftkv.tools.console.words import split
from raftkv.tools.datadir import dump
from raftkv.tools.deploy import cert
from raftkv.tools.doctor.remedies import with_command
from raftkv.tools.shell import main as client
from tests.support.processes import free_addresses
from tests.support.programs import run_main

QUOTED = {
    r"C:\data\node-1": r"C:\data\node-1",
    "1=127.0.0.1:50051": "1=127.0.0.1:50051",
    "--data-dir": "--data-dir",
    "-a.b": '"-a.b"',
    r"\\server\my data": r'"\\server\my data"',
    "it's a&b": '"it\'s a&b"',
    "it's $5": "'it''s $5'",
}


@pytest.fixture(autouse=True)
def on_windows(monkeypatch):
    monkeypatch.setattr(shell, "IS_WINDOWS", True)


def test_double_quotes_are_used_unless_a_shell_would_expand_the_word():
    assert {word: shell.quote(word) for word in QUOTED} == QUOTED


def test_prompt_reads_quoted_words_unchanged():
    assert split(" ".join(map(shell.quote_for_prompt, QUOTED))) == [*QUOTED]


@pytest.mark.parametrize("name", [b"$x", b"%x%", b'a"&b', "a\u201db".encode(), b"a b\\", b"a\nb", b"\xff", b""])
def test_doctor_prints_no_command_with_a_name_that_a_shell_would_change(name):
    assert with_command("Release it", None, "RELEASE", name).startswith("Release it. Pipe `RELEASE`")


def test_program_with_a_blank_in_its_path_goes_by_its_name_or_follows_an_ampersand(tmp_path, monkeypatch):
    python = tmp_path / "Program Files" / "python.exe"
    python.parent.mkdir()
    python.touch(0o700)
    assert shell.command(str(python), "-m", "pip") == f'& "{python}" -m pip'
    monkeypatch.setenv("PATH", str(python.parent))
    assert shell.command(str(python), "-m", "pip") == "python.exe -m pip"


@pytest.mark.parametrize(
    ("words", "advice"),
    [
        (["-c", "'GET", "colour'"], b"use double quotes"),
        (["SET", "colour", "'light", "blue'"], b"use double quotes"),
        (["GET", "colour", "#", "comment"], b"leave the comment out"),
        (["--cacert", "'my", "ca'"], b"use double quotes"),
        (["BACKUP", 'my backups" --keep 2'], b"leave out a backslash"),
        (["BACKUP", "b-19:30"], b"cannot contain ':'"),
        (["BACKUP", "b", "--metrics", "19:30.prom"], b"cannot contain ':'"),
        (["IMPORT", "."], b". is a directory"),
    ],
)
def test_client_explains_the_mistake(words, advice, monkeypatch):
    words = [*free_addresses(1), *words]
    monkeypatch.setattr("sys.argv", ["raftkv", *words])
    done = run_main(client.main, *words)
    assert done.status
    assert advice in done.out + done.errors


def test_directory_with_a_backslash_before_its_closing_quote_is_explained():
    assert b"leave out a backslash" in run_main(dump.main, 'new data"').errors


def test_library_writes_no_backup_to_an_alternate_data_stream(tmp_path):
    with Client(free_addresses(1)) as connected, pytest.raises(ValueError, match="cannot contain ':'"):
        connected.backup(tmp_path / "b-19:30")


@pytest.mark.parametrize("path", [r"C:\my data", "C:data", r"\\?\C:\data", r"\\server\share\it's"])
def test_drives_and_shares_are_valid_paths(path):
    assert str(parse_path(path)) == path


def test_options_for_a_new_certificate_are_quoted(tmp_path):
    folder = tmp_path / "my certs"
    run_main(cert.main, "authority", "--dir", folder)
    done = run_main(cert.main, "user", "ada", "--dir", folder)
    assert f'--cacert "{folder / "ca.pem"}"' in done.out.decode()


@pytest.mark.parametrize(
    ("prefix", "command"),
    [
        (b"tasks/a&b", 'raftkv QUOTA "tasks/a&b" none'),
        (b"tasks/%x%", "client.set_quota(b'tasks/%x%', None)"),
        (b"tasks/\xff", r"client.set_quota(b'tasks/\xff', None)"),
    ],
)
def test_warning_of_eviction_has_a_command_that_keeps_the_prefix(caplog, prefix, command):
    warn_of_eviction(Mock(quotas=lambda: [Mock(prefix=prefix, evict=True)]), "tasks/", "")
    assert f"`{command}`" in caplog.text
