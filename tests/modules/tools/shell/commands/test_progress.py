"""Long commands show their progress, and only on a terminal."""

import io
from contextlib import redirect_stderr, redirect_stdout

import pytest

from raftkv import Put
from raftkv.tools.shell.commands.exports import export_keys, import_keys
from raftkv.tools.shell.commands.queues import discard, retry
from raftkv.tools.shell.commands.space import delete_prefix


class Terminal(io.StringIO):
    def isatty(self):
        return True


COMMANDS = {
    "DELPREFIX": (lambda client: delete_prefix(client, b"q/"), "2 keys deleted"),
    "EXPORT": (lambda client: [*export_keys(client)], "2 keys read"),
    "EXPORT --revision": (lambda client: [*export_keys(client, revision=client.range().revision)], "2 keys read"),
    "IMPORT": (lambda client: import_keys(client, b"lines"), "1 of 1 keys done"),
    "IMPORT --missing": (lambda client: import_keys(client, b"lines", missing=True), "1 of 1 keys done"),
    "DISCARD": (lambda client: discard(client, b"q", all=True), "2 jobs discarded"),
    "RETRY": (lambda client: retry(client, b"q", all=True), "2 jobs retried"),
}


@pytest.fixture(autouse=True)
def slow_commands(run, client, tmp_path, monkeypatch):
    monkeypatch.setattr("raftkv.common.system.progress.monotonic", iter(range(1000)).__next__)
    monkeypatch.chdir(tmp_path)
    (tmp_path / "lines").write_text('{"key": "k", "value": ""}')
    client.transaction(then=[Put("q/.failed/1", ""), Put("q/.failed/2", "")])


@pytest.mark.parametrize("name", COMMANDS)
def test_progress_is_shown_and_then_erased(client, name):
    command, text = COMMANDS[name]
    with redirect_stderr(Terminal()) as errors, redirect_stdout(io.StringIO()):
        command(client)
    assert f"\r{text}\r{' ' * len(text)}" in errors.getvalue()


@pytest.mark.parametrize("stream", [io.StringIO, Terminal])
def test_progress_disturbs_neither_a_log_nor_the_exported_lines(client, stream):
    with redirect_stderr(stream()) as errors, redirect_stdout(stream()):
        assert len([*export_keys(client)]) == 1
    assert errors.getvalue() == ""
