"""The commands that messages suggest on Windows."""

from unittest.mock import Mock

import pytest

from raftkv.cli.words import split
from raftkv.contrib.eviction import warn_of_eviction
from raftkv.doctor.remedies import with_command
from raftkv.protocol import shell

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
